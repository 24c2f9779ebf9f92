#!/usr/bin/env bash
# Sets up a secured cluster on three simulated machines, with the commands of the book's chapter
# "Without nodes". Then it kills servers, cuts the network, replaces a disk, revokes a token, recovers
# the administrator's access and begins to replace the authority. A client adds to a counter meanwhile.
#
# Needs root, `ip` and `unshare`. The machines are network namespaces without a connection to any
# other network. Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/machines.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/machines.sh"

enter_namespaces
BEGUN=$(now_ms)

# Prints the commands of the book's section "Set up three machines", one on each line.
book_commands() {
    sed -n '/^## Set up three machines/,/^## /p' "$ROOT/docs/book/src/operations/separate-processes.md" |
        sed ':a; /\\$/{N; s/\\\n *//; ba}' | sed -n 's/^\$ \(quorate .*\)/\1/p'
}

is_ready() { curl -fs --noproxy '*' --max-time 2 --cacert "${CA:-d1/ca.pem}" "https://10.0.0.$1:8001/readyz" >/dev/null; }
wait_ready() { wait_until 60 is_ready "$1" || die "S$1 is not ready after 60 s"; }

# start N: starts the server of machine N with the book's command.
start() {
    launch "S$1.pid" "S$1.log" ip netns exec "machine$1" bash -c "exec $(book_commands | grep "server --name S$1")"
}

# Prints the number of the primary's machine.
primary_machine() { quorate cluster status --json | json_field primary | grep -o '[1-3]'; }

# as_client COMMAND…: runs `quorate client` with a token that permits only some counters.
as_client() { quorate client --servers 10.0.0.1:8001,10.0.0.2:8001 --ca ca.pem --token-file web.token --timeout 60s "$@"; }

has_more_adds() { (($(wc -l <adds) > $1)); }
adds_continue() {
    wait_until 60 has_more_adds $(($(wc -l <adds) + 5)) || die "the client gets no answers"
    ok "$1"
}

step "1. Connect three machines"
create_network
for n in 1 2 3; do connect_machine "$n"; done

step "2. Run the commands of the book"
mapfile -t commands < <(book_commands)
for command in "${commands[@]}"; do
    say "  \$ $command"
    if [[ $command =~ ^quorate\ server\ --name\ S(.) ]]; then
        n=${BASH_REMATCH[1]}
        start "$n"
        wait_ready "$n"
    else
        ip netns exec machine1 bash -c "$command" >>setup.log 2>&1
    fi
done

step "3. Start a client, and try to get in without permission"
cp d1/ca.pem .
quorate token create web --allow 'counter:hits*=write' >web.token
touch adds
(until [[ -e stop ]]; do as_client add 1 --counter hits >>adds 2>>client.log && sleep 0.1 || exit; done) &
client=$!
adds_continue "the client adds to its counter"
refused 'lacks the permission' as_client add 1 --counter other
refused 'needs a token' quorate client --servers 10.0.0.1:8001 --ca ca.pem get
refused 'requires TLS' quorate client --servers http://10.0.0.1:8001 get

step "4. Kill the primary, cut off the next one, and then kill all servers"
n=$(wait_until 30 primary_machine)
kill_now "S$n.pid"
adds_continue "the cluster works without S$n"
start "$n"
wait_ready "$n"
n=$(wait_until 30 primary_machine)
ip link set "cable$n" down
adds_continue "the cluster works while S$n is cut off"
ip link set "cable$n" up
wait_ready "$n"
for n in 1 2 3; do kill_now "S$n.pid"; done
for n in 1 2 3; do start "$n"; done
for n in 1 2 3; do wait_ready "$n"; done
adds_continue "the cluster works after a restart of all servers"

step "5. Replace the disk of S3"
quorate token create --server >join.token
kill_now S3.pid
rm -r d3
start 3
wait_ready 3
wait_until 30 quorate cluster promote S3 >>setup.log 2>&1
adds_continue "S3 votes again"

step "6. Lose the administrator's token"
rm d1/admin.token config/quorate/profile.toml
ip netns exec machine2 quorate recover admin-token --data d2 --servers 10.0.0.2:8001 >new.token
quorate login https://10.0.0.2:8001 --ca ca.pem --token-file new.token
quorate token revoke admin

step "7. Give the servers certificates of a new authority"
wait_until 30 quorate cluster ca rotate >>setup.log 2>&1
wait_ready 1
CA=ca.pem wait_ready 1
adds_continue "the client and curl still work with the old ca.pem"

step "8. Check that nothing was lost or done twice, and revoke the client's token"
touch stop
wait "$client" || die "an add has failed"
seq "$(as_client get --counter hits)" | cmp - adds || die "the answers have gaps or duplicates"
ok "the counter contains each of the $(wc -l <adds) adds exactly once"
quorate token revoke web
refused 'needs a token' as_client get --counter hits
print_duration
