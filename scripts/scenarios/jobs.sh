#!/usr/bin/env bash
# Kills a worker and the primary in each phase of a resize of the ring, and checks that every job is
# done. The worker dies at step 40 of a job with 100 steps, and another one does the remaining 60.
#
# A phase lasts until all workers have acknowledged it. So the script joins as a worker itself, and
# holds the phase until a new primary has confirmed it.
#
# Exit codes: 0 passed, 1 failed. Needs curl.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

# The phases 1 to 3. Each has a queue of this name.
PHASES=([1]=announce [2]=synchronise [3]=resume)
KEYS=(a b c d e f g h)
declare -A INTERRUPTED

# The workers' command. It does the remaining steps of a job, and logs each in QUEUE.steps. At the
# step HANG, it hangs until its worker is dead.
cat >count <<'END'
queue=$1 hang=$2
last=$(tail -n 1 "$QUORATE_PROGRESS" 2>/dev/null || echo 0)
for step in $(seq $((last + 1)) 100); do
    echo "$QUORATE_JOB $step" >>"$queue.steps"
    echo "$step" >>"$QUORATE_PROGRESS"
    if [ "$step" = "$hang" ]; then
        while kill -0 "$PPID"; do sleep 0.2; done
        exit 1
    fi
done
echo "attempt $QUORATE_ATTEMPT did $((100 - last)) steps"
END

# work NAME LEASE HANG: starts a worker for the current queue.
work() {
    TMPDIR=$PWD launch "$queue-$1.pid" "$queue-$1.log" \
        quorate jobs work --queue "$queue" --name "$1" --lease "$2" -- sh count "$queue" "$3"
}

# submit KEY: prints the number of a new job, and also appends it to QUEUE.jobs.
submit() { quorate jobs submit --queue "$queue" --key "$1" '100 steps' | tee -a "$queue.jobs"; }

ring() { request 1 "v1/jobs/ring?queue=$queue" --fail; }

# ring_is PATTERN: succeeds if the first line of `jobs ring` contains the pattern.
ring_is() {
    local picture
    picture=$(quorate jobs ring --queue "$queue") || return
    grep -q -- "$1" <<<"${picture%%$'\n'*}" || { say "$picture" >&2 && false; }
}

# The script's own worker is called `holder`, so it comes first in the ring. Its requests have no
# session and may be lost, so the ring decides whether they have succeeded.
holder_joins() {
    request 1 v1/jobs/join -d "{\"queue\":\"$queue\",\"worker\":\"holder\",\"lease_ms\":3600000}" || true
    [[ $(ring | json_field name) == holder ]] && holder=$(ring | json_field member)
}
holder_leaves() {
    request 1 v1/jobs/leave -d "{\"member\":$holder}" || true
    local first
    first=$(ring | json_field name) && [[ $first != holder ]]
}
holder_acknowledges() {
    request 1 v1/jobs/acknowledge --fail -d "{\"member\":$holder,\"epoch\":$(ring | json_field epoch),\"phase\":$1}"
}

# hold PHASE: waits until this phase lacks only the holder's acknowledgement.
hold() { soon ring_is "phase $1 .* waiting for holder\(;\|$\)"; }

# Puts the victim and the holder on the ring, and submits jobs. The victim hangs in the first one.
prepare() {
    local key phase
    work victim 6s 40
    INTERRUPTED[$queue]=$(submit a)
    soon prints '"progress":"40"' request 1 "v1/jobs/status?id=${INTERRUPTED[$queue]}"
    soon holder_joins
    # Phase 1 does not wait for a new worker.
    for phase in 2 3; do
        hold "$phase"
        soon holder_acknowledges "$phase"
    done
    for key in "${KEYS[@]}"; do submit "$key" >/dev/null; done
    ok "the worker 'victim' is at step 40 of job ${INTERRUPTED[$queue]}; ${#KEYS[@]} more jobs wait"
}

pause_victim() {
    signal STOP "$queue-victim.pid" || die "the victim has exited"
    soon is_paused "$queue-victim.pid"
}

# resize_until PHASE: starts a third worker, and lets the resize advance to this phase. The victim
# is paused just before, so it cannot acknowledge it.
resize_until() {
    local phase
    (($1 > 1)) || pause_victim
    work survivor 60s never
    for ((phase = 1; phase < $1; phase++)); do
        hold "$phase"
        ((phase + 1 < $1)) || pause_victim
        soon holder_acknowledges "$phase"
    done
    soon ring_is "phase $1 .* waiting for holder, victim"
}

# kill_both PHASE: kills the victim and the primary, and checks that both died in this phase.
kill_both() {
    local epoch primary
    soon ring
    epoch=$(json_field epoch <soon.out) primary=$(leader)
    ok "the worker 'survivor' has joined; resize $epoch is in phase $1, and waits for 'victim'"
    kill_now "$queue-victim.pid"
    kill_now "S$primary.pid"
    ring_is "ring $epoch, phase $1 " || die "the new primary does not continue resize $epoch in phase $1"
    ok "killed 'victim' and the primary S$primary; the new primary S$(leader) is in the same phase"
    serve "$primary"
    until_ready "$primary"
    soon holder_leaves
}

check_queue() {
    local job result total
    total=$(wc -l <"$queue.jobs")
    soon prints "\"done\":$total," request 1 "v1/jobs/queues?prefix=$queue"
    soon ring_is '1 worker, .* phase 0 '
    diff <(while read -r job; do seq -f "$job %g" 100; done <"$queue.jobs" | sort) <(sort "$queue.steps") >steps.diff ||
        die "queue $queue: steps are missing (<) or repeated (>):" $'\n'"$(head steps.diff)"
    ok "$queue: the resize is complete; all $total jobs are done, each step once"
    result=$(quorate jobs result "${INTERRUPTED[$queue]}")
    [[ $result == 'attempt 2 did 60 steps' ]] || die "job ${INTERRUPTED[$queue]} did not continue at 40: $result"
    ok "$queue: job ${INTERRUPTED[$queue]} was killed at 40 of 100; $result"
}

step "Start three servers"
new_cluster 3
ok "all servers vote; the primary is S$(leader)"

for number in "${!PHASES[@]}"; do
    queue=${PHASES[number]}
    step "Kill a worker and the primary in phase $number, $queue"
    prepare
    resize_until "$number"
    kill_both "$number"
done

step "Check that every job is done"
for queue in "${PHASES[@]}"; do check_queue; done
soon same_state 1 2 3
ok "all three replicas have the same state"
