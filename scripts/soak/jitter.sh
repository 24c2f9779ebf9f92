#!/usr/bin/env bash
# Tests that short stalls cause no membership change: jitter.sh [MINUTES]
#
# For 30 minutes [default], the script pauses servers, detectors and the manager for 50 to 700 ms
# each, up to two at a time, while clients add to a counter. This is shorter than the detectors'
# timeout, so the membership must not change. Records the run in target/soak/jitter.md, with the
# number of servers that counted as dead in the view because of several stalls in a row.
#
# Exit codes: 0 the membership did not change and nothing was lost, 1 otherwise.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/lib/workers.sh
source scripts/lib/workers.sh

MINUTES=${1:-30}
RECORD=$TARGET/soak/jitter.md
# Read at the start, because the checkout may change during a long run.
COMMIT=$(git rev-parse --short=12 HEAD)

membership() { http_get "http://$RM/v1/rm" | json_field membership; }
# deaths: prints how often a server was dead in a new version of the view, but not in the one
# before.
deaths() { grep '^data:' "$DIR/view" | awk '{ now = gsub(/"state":"dead"/, ""); if (now > before) n += now - before; before = now } END { print n + 0 }'; }

# stall NAME: pauses a process for 50 to 700 ms.
stall() {
    signal STOP "$(pid_file "$1")"
    sleep "0.$(printf '%03d' $((50 + RANDOM % 650)))"
    signal CONT "$(pid_file "$1")"
    say x >>"$DIR/stalls-$1"
}

# stalls NAME…: pauses one of these processes after the other, until $DIR/work is deleted.
stalls() {
    local list=("$@")
    trap 'exit 0' TERM
    while [[ -e $DIR/work ]]; do
        stall "${list[RANDOM % ${#list[@]}]}"
        sleep "0.$(printf '%03d' $((RANDOM % 900)))"
    done
}

step "1. Start three servers, the witness, the detectors and the manager"
start_show_cluster ''
wait_until 60 settled || die "not settled: $("$BIN" rm explain)"
refresh_pids
before=$(membership)
curl -sN --noproxy '*' "http://$GFD/v1/view/watch" >"$DIR/view" &
BACKGROUND+=($!)
WATCH=$!

step "2. Start $WORKERS workers, and pause processes for $MINUTES minutes"
touch "$DIR/work"
for ((number = 1; number <= WORKERS; number++)); do
    work "$number" &
    BACKGROUND+=($!)
done
stalls S1 S2 S3 W &
BACKGROUND+=($!)
stalls LFD1 LFD2 LFD3 LFDW GFD RM &
BACKGROUND+=($!)
for ((minute = 1; minute <= MINUTES; minute++)); do
    sleep 60
    # The manager may be paused at this moment.
    wait_until 5 membership >/dev/null || die "the manager does not answer"
    [[ $(membership || say "$before") == "$before" ]] || die "the membership was changed: $("$BIN" rm explain)"
    ((minute % 5)) || ok "$minute minutes, $(cat "$DIR"/stalls-* | wc -l) stalls, $(count acked) adds"
done

step "3. Check that no server was removed and nothing was lost"
rm "$DIR/work"
kill "$WATCH"
wait "${BACKGROUND[@]}" || true
BACKGROUND=()
wait_until 60 settled || die "not settled: $("$BIN" rm explain)"
[[ $(membership) == "$before" ]] || die "the membership was changed from $before to $(membership)"
ok "the membership is still $before"
check_counter 0
mkdir -p "$TARGET/soak"
if [[ ! -f $RECORD ]]; then
    say '# Jitter below the time-out: recorded runs' '' \
        'scripts/soak/jitter.sh pauses servers, detectors and the manager for 50 to 700 ms, again and again.' '' >"$RECORD"
fi
say "## $(date -u +%Y-%m-%d): $MINUTES minutes, no server removed" "" \
    "- commit: \`$COMMIT\`" \
    "- command: \`scripts/soak/jitter.sh $MINUTES\`" \
    "- date: $(date -u +%Y-%m-%dT%H:%M:%SZ), $((($(now_ms) - BEGUN) / 1000)) s" \
    "- machine: $(nproc) x $(sed -n 's/^model name.*: //p' /proc/cpuinfo | head -n 1), Linux $(uname -r)" \
    "- stalls: $(cat "$DIR"/stalls-S? "$DIR"/stalls-W | wc -l) of servers, $(cat "$DIR"/stalls-LFD? "$DIR"/stalls-GFD "$DIR"/stalls-RM | wc -l) of detectors and manager" \
    "- the membership stayed $before; stalls added up to a death in the view $(deaths) times" \
    "- adds: $(count acked) acknowledged, each of them in the counter once; $(count unknown) unknown, $(count refused) refused" "" >>"$RECORD"
print_duration
