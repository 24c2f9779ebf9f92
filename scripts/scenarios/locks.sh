#!/usr/bin/env bash
# For five minutes, eight holders read a counter and write it back, plus one, under `lock run`.
# Meanwhile, holders and primaries are killed, paused past the TTL and cut off. No update may be lost.
# Then the cluster has no majority for 65 s, which must end no session or lease whose client keeps
# trying.
#
# With QUORATE_TEST_QUICK=1, three holders get three faults, and the outage is short.
#
# Needs root, `ip`, `unshare` and curl. The machines are network namespaces without a connection to
# any other network. Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/machines.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/machines.sh"

enter_namespaces
export NO_PROXY='*' no_proxy='*'
export QUORATE_SERVERS=10.0.0.1:8001,10.0.0.2:8001,10.0.0.3:8001 QUORATE_INSECURE=true
unset "${!QUORATE_DATA@}" "${!QUORATE_CONFIG@}" "${!QUORATE_FENCE@}"
BEGUN=$(now_ms)

# Machine N has the address 10.0.0.N. Times are in seconds.
SERVER_MACHINES=(1 2 3)
LOCK_TTL=2
if [[ -n ${QUORATE_TEST_QUICK:-} ]]; then
    HOLDERS=(11 12 13) DURATION=0 OUTAGE=6 KEPT=2 KEPT_TTL=5
    # tests/it/locks/processes.rs covers the other faults of holders.
    FAULTS=(freeze_holder cut_holder kill_primary)
else
    HOLDERS=(11 12 13 14 15 16 17 18) DURATION=300 OUTAGE=65 KEPT=40 KEPT_TTL=10
    FAULTS=(kill_holder pause_holder freeze_holder cut_holder kill_primary pause_primary cut_primary)
fi

# The holders' command. If the file `trap` exists, one of them waits between its read and its write,
# until the file `caught` is gone. Only a lost update makes the two counters differ.
cat >update <<'END'
value=$(quorate client get total) || exit
if [ -e trap ] && [ ! -e caught ]; then
    echo "$1 $PPID $$" >caught
    while [ -e caught ]; do sleep 0.05; done
fi
printf '{"then": [{"set": {"counter": "total", "value": %s}}, {"add": {"counter": "updates", "amount": 1}}]}' \
    $((value + 1)) | quorate client transaction - >/dev/null && echo $((value + 1)) >>written
END

on() { ip netns exec "machine$1" "${@:2}"; }
cut_off() { ip link set "cable$1" nomaster; }
reconnect() { ip link set "cable$1" master hub; }

# signal_all SIGNAL N: sends a signal to all processes of a machine. Some may have ended meanwhile.
signal_all() { ip netns pids "machine$2" | xargs -r kill "-$1" 2>/dev/null || true; }
power_off() { signal_all KILL "$1" && soon is_off "$1"; }

soon() { wait_until 60 "$@" >soon.out 2>&1 || die "still failing after 60 s: $*" $'\n'"$(tail -n 5 soon.out)"; }

# as_server N WORD…: runs a command of quorate with the name, directory and addresses of server N.
as_server() {
    on "$1" quorate "${@:2}" --name "S$1" --data "d$1" --listen "10.0.0.$1:8001" --peer-listen "10.0.0.$1:9001" \
        </dev/null >>"S$1.log" 2>&1
}

serve() {
    as_server "$1" server --election-timeout 300ms "${@:2}" 2>/dev/null &
    disown $!
    soon http_get "http://10.0.0.$1:8001/v1/status"
}
until_ready() { soon http_get "http://10.0.0.$1:8001/readyz"; }

primary_now() { quorate cluster status --json 2>/dev/null | json_field primary | grep -o '[1-3]'; }
leader() { wait_until 60 primary_now; }

keep_updating() {
    until [[ -e stop ]]; do on "$1" quorate lock run total --ttl "${LOCK_TTL}s" -- sh update "$1" || true; done
}

written() { wc -l <written; }
has_written() { (($(written) >= $1)); }
updates_continue() { soon has_written $(($(written) + 2)); }

# Waits until a holder is between its read and its write. Sets its machine, and the pids of its
# `lock run` and its command.
catch_holder() {
    touch trap
    soon test -s caught
    rm trap
    read -r machine runner command <caught
}

has_ended() {
    local state
    ! read -r state _ < <(process_stat "$1") || [[ $state == [ZX] ]]
}

# Waits until others have the lock, and checks that the command which was caught has ended.
lock_passes_on() {
    updates_continue
    has_ended "$command" || die "the lock has passed on, but the command of machine $machine still runs"
    rm caught
}

# On a busy machine, a holder can lose its lock and exit before it gets its signal.
signal_runner() { kill -s "$1" "$runner" 2>/dev/null || true; }

kill_holder() {
    catch_holder
    signal_runner KILL
    lock_passes_on
}

pause_holder() {
    catch_holder
    signal_runner STOP
    lock_passes_on
    signal_runner CONT
}

cut_holder() {
    catch_holder
    cut_off "$machine"
    lock_passes_on
    reconnect "$machine"
}

fenced() { cat holder*.log | grep -c '(fenced)' || true; }

# Pauses a whole machine, and lets the command continue first. Only the fence stops its stale write.
freeze_holder() {
    local before
    before=$(fenced)
    until (($(fenced) > before)); do
        catch_holder
        signal_all STOP "$machine"
        updates_continue
        rm caught
        kill -s CONT -- "-$command" 2>/dev/null || true
        soon has_ended "$command"
        signal_all CONT "$machine"
        [[ -z $(sort written | uniq -d) ]] || die "the stale write of machine $machine was applied"
    done
}

kill_primary() {
    machine=$(leader)
    power_off "$machine"
    updates_continue
    serve "$machine"
    until_ready "$machine"
}

pause_primary() {
    machine=$(leader)
    signal_all STOP "$machine"
    sleep "$LOCK_TTL"
    updates_continue
    signal_all CONT "$machine"
    until_ready "$machine"
}

cut_primary() {
    machine=$(leader)
    cut_off "$machine"
    sleep "$LOCK_TTL"
    updates_continue
    reconnect "$machine"
    until_ready "$machine"
}

# post PATH JSON: sends a request to the server that survives the outage.
post() { curl -fsS --max-time 1 "http://10.0.0.$survivor:8001/v1/$1" -d "$2"; }

# create PATH FIELD: creates a session or a lease, and prints its id.
create() { wait_until 60 post "$1" "{\"ttl_ms\":${KEPT_TTL}000}" | json_field "$2"; }
has_expired() { curl -sS --max-time 2 "http://10.0.0.$survivor:8001/v1/locks/lease?lease=$1" | grep lease_ended; }

# add_renewal PATH JSON: adds a request to those of `renew_all`. One curl sends them all, to spare the CPU.
add_renewal() { printf '%s\n' next "url http://10.0.0.$survivor:8001/v1/$1" "data $2" fail 'max-time 2' >>renewals; }
renew_all() { curl --no-progress-meter --parallel --parallel-max 100 --fail-early --config renewals; }

step "1. Start three servers and ${#HOLDERS[@]} holders, each on a machine of its own"
create_network
for n in "${SERVER_MACHINES[@]}" "${HOLDERS[@]}"; do connect_machine "$n"; done
as_server 1 cluster init
serve 1
until_ready 1
for n in 2 3; do
    serve "$n" --join 10.0.0.1:9001
    until_ready "$n"
    soon quorate cluster promote "S$n"
done
touch written
for n in "${HOLDERS[@]}"; do
    keep_updating "$n" </dev/null >>"holder$n.log" 2>&1 &
    BACKGROUND+=($!)
done
updates_continue
ok "the holders take turns"

step "2. Kill, pause and cut off holders and primaries"
end=$((SECONDS + DURATION)) rounds=0
while ((rounds == 0 || SECONDS < end)); do
    for fault in "${FAULTS[@]}"; do "$fault"; done
    ok "round $((++rounds)) of ${#FAULTS[@]} faults: $(written) updates so far"
done

step "3. Check that no update is lost"
touch stop
wait "${BACKGROUND[@]}"
total=$(quorate client get total --timeout 60s) updates=$(quorate client get updates --timeout 60s)
((total == updates)) || die "$updates updates have raised the counter only to $total"
((total >= $(written))) || die "$(written) updates were acknowledged, but the counter is $total"
ok "$updates updates have raised the counter to $total; stale writes that the fence refused: $(fenced)"

step "4. Take the majority away for $OUTAGE s"
survivor=$(leader)
say "url http://10.0.0.$survivor:8001/healthz" >renewals
while sleep 0.5; do renew_all &>/dev/null || true; done &
for ((n = 0; n < KEPT; n++)); do
    session=$(create sessions session)
    lease=$(create locks/create_lease lease)
    add_renewal "sessions/$session/keepalive" '{}'
    add_renewal locks/renew_lease "{\"lease\":$lease}"
done
abandoned=$(create locks/create_lease lease)
for n in "${SERVER_MACHINES[@]}"; do ((n == survivor)) || power_off "$n"; done
sleep "$OUTAGE"
for n in "${SERVER_MACHINES[@]}"; do ((n == survivor)) || serve "$n"; done
soon has_expired "$abandoned"
ok "the cluster serves again, and a lease that nobody renews has expired"
soon renew_all
ok "all $KEPT sessions and $KEPT leases with a TTL of $KEPT_TTL s have survived"
print_duration
