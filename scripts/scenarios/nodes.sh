#!/usr/bin/env bash
# Sets up three nodes on three simulated machines, with the commands that begin the book's chapter
# "Deploying". While three clients write, it kills each server, restarts each node and cuts one off.
# Then it wipes one machine, and replaces the first by a new one. After each step, the cluster must be
# settled again without a repair command. At the end, no acknowledged write may be missing.
#
# It also kills a node, lets a server hang, and cuts the power of all machines. With
# QUORATE_TEST_QUICK=1, it leaves these out, and does the other steps on one machine each.
#
# Needs root, `ip` and `unshare`. The machines are network namespaces without a connection to any
# other network. Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/machines.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/machines.sh"

enter_namespaces
unset "${!QUORATE_DATA@}" "${!QUORATE_CONFIG@}" "${!QUORATE_SERVERS@}"
BEGUN=$(now_ms)
QUICK=${QUORATE_TEST_QUICK:-}
MACHINES=(1 2 3)

# Prints the commands of the chapter's first example, one on each line.
book_commands() {
    # shellcheck disable=SC2016 # the backticks are Markdown
    sed -n '/^```console/,/^```$/{s/^\$ \([^#].*\)/\1/p;/^```$/q}' "$ROOT/docs/book/src/operations/deploying.md"
}

# add_machine N: connects the machine dbN, with the address 10.0.0.N and an empty disk.
add_machine() {
    mkdir "disk$1"
    connect_machine "$1"
}

# on N COMMAND: runs a command line on a machine, as root without a login.
on() {
    ip netns exec "machine$1" unshare --uts bash -c \
        "echo db$1 >/proc/sys/kernel/hostname && mount --bind disk$1 /var/lib && $2"
}

# start N [COMMAND]: runs a node in the background.
start() {
    on "$1" "${2:-quorate node}" </dev/null >>"db$1.log" 2>&1 &
    disown $!
}

# pid_of N WORD: prints the process id of the machine's `quorate node` or `quorate server`.
pid_of() {
    local pid words
    for pid in $(ip netns pids "machine$1"); do
        { mapfile -d '' words <"/proc/$pid/cmdline"; } 2>/dev/null || continue
        [[ ${words[1]:-} == "$2" ]] && say "$pid" && return
    done
    return 1
}
has_other_server() { [[ $(pid_of "$1" server || say "$2") != "$2" ]]; }

# Kills all processes of a machine. A node may have launched a server meanwhile, so callers repeat it.
kill_all() {
    ip netns pids "machine$1" | xargs -r kill -KILL 2>/dev/null
    is_off "$1"
}
power_off() { wait_until 30 kill_all "$1" || die "db$1 still has processes"; }

status_of() { on "$1" "quorate cluster status --json" 2>>status.log; }
primary_machine() { status_of "${MACHINES[0]}" | json_field primary | grep -o '[1-4]$'; }

# has_voters N MACHINE…: succeeds if machine N sees exactly these voters.
has_voters() {
    [[ $(status_of "$1" | json_field voters | grep -o '[1-4]' | sort | xargs) == "${*:2}" ]]
}
is_settled() {
    local n
    for n in "${MACHINES[@]}"; do
        has_voters "$n" "${MACHINES[@]}" && [[ $(status_of "$n" | json_field settled) == true ]] || return 1
    done
}

# misses N M: succeeds if the status on machine N shows machine M as absent.
misses() { [[ $(status_of "$1") == *'"absent":[{"name":"'"db$2"'"'* ]]; }

as_client() {
    quorate client --servers 10.0.0.1:8001,10.0.0.2:8001,10.0.0.3:8001,10.0.0.4:8001 --ca ca.pem \
        --token-file web.token --timeout 60s "$@"
}

# keep_adding COUNTER: adds 1 again and again, each time after the answer, and prints the answers.
keep_adding() {
    local value
    coproc CONSOLE { as_client console --counter "$1"; }
    until [[ -e stop ]]; do
        say "add 1" >&"${CONSOLE[1]}"
        read -r -t 90 value <&"${CONSOLE[0]}" || return
        say "$value"
        sleep 0.02
    done
}
has_answers() { (($(wc -l <"$1") >= $2)); }

# Waits until each client has five more answers.
service_continues() {
    local client
    for client in "${CLIENTS[@]}"; do
        wait_until 60 has_answers "$client.out" $(($(wc -l <"$client.out") + 5)) || die "$client gets no answers"
    done
}

# settles WHAT: waits until all nodes report three voters and nothing missing, and clients get answers.
settles() {
    local begun
    begun=$(now_ms)
    wait_until 90 is_settled || die "not settled after $1: $(on "${MACHINES[0]}" 'quorate cluster status')"
    ok "settled $(($(now_ms) - begun)) ms after $1"
    [[ ! -e C1.out ]] || service_continues
}

# Prints the machines for a step that goes through all of them.
in_turn() { if [[ -n $QUICK ]]; then wait_until 30 primary_machine; else say "${MACHINES[@]}"; fi; }

step "1. Set up three machines with the commands of the book"
create_network
for n in "${MACHINES[@]}"; do add_machine "$n"; done
mapfile -t book < <(book_commands)
((${#book[@]} == 3)) || die "the book should begin with three commands: ${book[*]}"
printed=$(on 1 "${book[0]}" 2>>db1.log)
[[ $printed == "${book[2]%…*}"*"${book[2]#*…}" ]] || die "the book shows another join command than \`init\` prints"
start 1 "${book[1]}"
start 2 "$printed"
start 3 "$printed"
printf '  %s\n' "db1\$ ${book[0]}" "db1\$ ${book[1]}" "db2\$ ${book[2]}" "db3\$ ${book[2]}"
settles "four commands"
[[ -z $QUICK ]] || on 1 "quorate cluster set stabilization 2s" >>setup.log

step "2. Start three clients"
cp disk1/quorate/ca.pem .
on 2 "quorate token create web --allow 'counter=write'" >web.token
refused 'needs a token' quorate client --servers 10.0.0.1:8001 --ca ca.pem get
refused 'requires TLS' quorate client --servers http://10.0.0.1:8001 get
clients=()
for client in "${CLIENTS[@]}"; do
    touch "$client.out"
    keep_adding "$client" >>"$client.out" 2>>client.log &
    clients+=($!)
done
service_continues

step "3. Kill each server"
for n in $(in_turn); do
    server=$(pid_of "$n" server)
    kill -KILL "$server"
    wait_until 30 has_other_server "$n" "$server" || die "db$n does not relaunch its server"
    settles "the server of db$n was killed"
done

step "4. Restart each node"
for n in $(in_turn); do
    kill -TERM "$(pid_of "$n" node)"
    wait_until 40 is_off "$n" || die "db$n does not stop"
    service_continues
    start "$n"
    settles "db$n was started again"
done

step "5. Cut off the primary's machine, which keeps its vote"
n=$(wait_until 30 primary_machine)
read -ra others <<<"${MACHINES[*]/$n/}"
ip link set "cable$n" down
service_continues
wait_until 60 misses "${others[0]}" "$n" || die "the status does not show db$n as absent"
has_voters "${others[0]}" "${MACHINES[@]}" || die "db$n has lost its vote"
service_continues
ip link set "cable$n" up
settles "db$n was connected again"

if [[ -z $QUICK ]]; then
    step "5a. Kill a node, let a server hang, and cut the power of all machines"
    server=$(pid_of 2 server)
    kill -KILL "$(pid_of 2 node)"
    service_continues
    start 2
    settles "the killed node of db2 was started again"
    [[ $(pid_of 2 server) == "$server" ]] || die "db2 has not adopted its server"
    kill -STOP "$server"
    service_continues
    wait_until 120 has_other_server 2 "$server" || die "db2 does not replace a server that hangs"
    settles "db2 killed its hung server"
    for n in "${MACHINES[@]}"; do power_off "$n"; done
    for n in "${MACHINES[@]}"; do start "$n"; done
    settles "all machines were started again"
fi

step "6. Wipe a machine"
power_off 3
rm -r disk3/quorate
refused 'there is no node in' on 3 "quorate node"
start 3 "$(on 2 "quorate node token" 2>>setup.log)"
settles "the join command on the wiped db3"

step "7. Replace the first machine by a new one"
power_off 1
ip link delete cable1
rm -r disk1
service_continues
add_machine 4
MACHINES=(2 3 4)
start 4 "$(on 3 "quorate node token" 2>>setup.log)"
settles "the join command on the new db4"
wait_until 30 misses 4 1 || die "db1 has vanished from the status"
on 4 "quorate cluster remove db1" >>setup.log 2>&1 || die "db1 cannot be retired"

step "8. Check that nothing was lost or done twice"
touch stop
for pid in "${clients[@]}"; do wait "$pid" || die "an add has failed"; done
for client in "${CLIENTS[@]}"; do
    seq "$(as_client get --counter "$client")" | cmp - "$client.out" ||
        die "the answers to $client have gaps or duplicates"
    ok "the counter $client contains each of its $(wc -l <"$client.out") adds exactly once"
done
wait_until 30 on 4 "quorate cluster safe-to-stop db2" >>setup.log || die "it should be safe to stop db2"
print_duration
