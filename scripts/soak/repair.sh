#!/usr/bin/env bash
# Measures how fast the cluster detects and repairs a failure: repair.sh [ROUNDS [kill|pause]]
#
# Kills the primary 20 times [default], and then pauses it as often, with the default settings of
# the detectors and the manager. Prints the median and the longest time from the failure until
#
# - the server is dead in the view,
# - a client's next command is acknowledged,
# - the cluster is repaired: a killed server is back, or the witness votes in place of a paused one.
#
# Exit codes: 0 done, 1 failed.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/lib/stage.sh
source scripts/lib/stage.sh

ROUNDS=${1:-20}
case ${2:-} in
    '') KINDS=(kill pause) ;;
    kill | pause) KINDS=("$2") ;;
    *) usage "the second argument of repair.sh is kill or pause, not '$2'" ;;
esac

# stamp: copies stdin, with the time in milliseconds before each line.
stamp() { while IFS= read -r line; do say "$(now_ms) $line"; done; }

# first_after FILE MS PATTERN: prints the time of the first line after MS that matches the pattern.
first_after() {
    awk -v since="$2" -v pattern="$3" '$1 > since && $0 ~ pattern { print $1; exit }' "$1"
}
seen() { [[ -n $(first_after "$@") ]]; }

# has_run_for SECONDS NAME: succeeds if the server has run for at least this time.
has_run_for() { (($(http_get "$(url "$2")/v1/status" | json_field uptime_secs) >= $1)); }

# is_whole NAME: succeeds if the killed server is ready and all three vote. Asks the server, too,
# because the manager may not have noticed the failure yet.
is_whole() { is_ready "$1" && voters_are S1 S2 S3; }

# run_round KIND: kills or pauses the primary, and prints the three times in milliseconds. KIND is
# kill or pause.
run_round() {
    local kind=$1 victim others=() name at view add
    victim=$(primary)
    # If a server fails soon after its start, its detector delays the next start.
    wait_until 60 has_run_for 15 "$victim" || die "$victim has not run for 15 s"
    for name in S1 S2 S3; do [[ $name == "$victim" ]] || others+=("$name"); done
    refresh_pids
    at=$(now_ms)
    if [[ $kind == kill ]]; then kill_now "$(pid_file "$victim")"; else signal STOP "$(pid_file "$victim")"; fi
    wait_until 20 seen "$DIR/view" "$at" "\"name\":\"$victim\"[^}]*\"state\":\"dead\"" || die "$victim is not dead in the view"
    view=$(first_after "$DIR/view" "$at" "\"name\":\"$victim\"[^}]*\"state\":\"dead\"")
    # Skips answers from before the failure, which a busy machine stamps late. An election takes
    # longer than 200 ms.
    wait_until 30 seen "$DIR/adds" $((at + 200)) . || die "no add is acknowledged"
    add=$(first_after "$DIR/adds" $((at + 200)) .)
    if [[ $kind == kill ]]; then wait_until 60 is_whole "$victim"; else wait_until 60 voters_are "${others[@]}" W; fi ||
        die "not settled: $("$BIN" rm explain)"
    say "$((view - at)) $((add - at)) $(($(now_ms) - at))"
    if [[ $kind == pause ]]; then
        signal CONT "$(pid_file "$victim")"
        wait_until 60 voters_are S1 S2 S3 || die "not settled after the pause: $("$BIN" rm explain)"
    fi
}

# summary FILE COLUMN: prints the median and the largest value.
summary() { awk -v c="$2" '{ print $c }' "$1" | sort -n | awk '{ v[NR] = $1 } END { print v[int((NR + 1) / 2)] " / " v[NR] }'; }

step "Start three servers, the witness, the detectors and the manager"
start_show_cluster ''
"$BIN" cluster set stabilization 5s --servers "$SERVERS" >/dev/null
curl -sN --noproxy '*' "http://$GFD/v1/view/watch" > >(stamp >"$DIR/view") &
BACKGROUND+=($!)
"$BIN" client --servers "$SERVERS" --timeout 30s loop --every 10ms > >(stamp >"$DIR/adds") 2>"$DIR/adds.err" &
BACKGROUND+=($!)
wait_until 10 seen "$DIR/adds" 0 . || die "no add is acknowledged"
for kind in "${KINDS[@]}"; do
    step "Measure: $kind the primary $ROUNDS times"
    for ((round = 1; round <= ROUNDS; round++)); do
        run_round "$kind" | tee -a "$DIR/times-$kind"
    done
    ok "$kind: ms to the view $(summary "$DIR/times-$kind" 1), to the next add $(summary "$DIR/times-$kind" 2), settled $(summary "$DIR/times-$kind" 3) (median / longest of $ROUNDS)"
done
print_duration
