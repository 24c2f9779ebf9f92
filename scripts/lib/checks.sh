# shellcheck shell=bash
# Runs the checks of scripts/test.sh side by side, and counts their results. A check is a command that
# passes with exit code 0. It waits in a lane, which runs WIDTH[lane] checks at once, or else one.

declare -A WIDTH=() queued=() started=() busy=() names=() commands=() limits=() pids=() deadlines=()
passed=0 skipped=0 total=0 failures=() notes=()
# A text for the end of the report.
left_out=''
scratch=$(mktemp -d)
# A check that ends writes its exit code to a file, and one byte to this pipe. The byte only saves a wait:
# `read` loses what it has read when its time limit expires.
mkfifo "$scratch/ended"
exec 3<>"$scratch/ended"

# queue LANE NAME COMMAND…: the check fails after LIMIT seconds, or else after half an hour.
queue() {
    local id=$1.${queued[$1]:=0}
    names[$id]=$2 limits[$id]=${LIMIT:-1800}
    printf -v "commands[$id]" '%q ' "${@:3}"
    queued[$1]=$((${queued[$1]} + 1)) total=$((total + 1))
}

fail() { echo "FAILED: $1" && failures+=("$1"); }
# skip COUNT REASON
skip() { skipped=$((skipped + $1)) && notes+=("$2"); }

# marked ID: prints the processes of a check. Daemons leave its process group, but keep its variable.
marked() { grep -lszxF "_CHECK_$$=$1" /proc/[0-9]*/environ | cut -d/ -f3 || true; }

# name_processes ID
name_processes() {
    local pid
    for pid in $(marked "$1"); do echo "still running: $pid $(tr '\0' ' ' <"/proc/$pid/cmdline")"; done
}

# left_nothing ID: fails if processes of a check still run after ten seconds.
left_nothing() {
    for _ in {1..100}; do
        [[ -n $(marked "$1") ]] || return 0
        sleep 0.1
    done
    return 1
}

# Each check gets a process group and a variable, so that what it leaves running can be ended.
start_check() {
    set -m
    (
        set +e
        TIMEFORMAT='%1R %1U %1S'
        { time { (set -e && export "_CHECK_$$=$1" && eval "${commands[$1]}") >"$scratch/$1" 2>&1 3>&-; }; } 2>"$scratch/$1.time"
        status=$?
        ((status)) || left_nothing "$1" || status="left a process"
        echo "$status" >"$scratch/$1.status"
        echo >&3
    ) </dev/null &
    set +m
    pids[$1]=$! deadlines[$1]=$((SECONDS + ${limits[$1]}))
    disown -a
}

# finish_check ID EXIT_CODE
finish_check() {
    local lane=${1%.*} real user system
    [[ $2 == 0 ]] || name_processes "$1" >>"$scratch/$1"
    kill -- "-${pids[$1]}" 2>/dev/null || true
    unset "pids[$1]"
    busy[$lane]=$((${busy[$lane]} - 1))
    if [[ $2 == 0 ]]; then
        read -r real user system <"$scratch/$1.time"
        printf '%7s %7s %7s  %s\n' "$real" "$user" "$system" "${names[$1]}" >>"$scratch/times"
        passed=$((passed + 1))
        printf 'ok %4d/%d %6s s  %s\n' $((passed + ${#failures[@]})) "$total" "$real" "${names[$1]}"
    else
        fail "${names[$1]} ($2)"
        cat "$scratch/$1"
        { printf '\nThe end of %s:\n' "${names[$1]}" && tail -n 30 "$scratch/$1"; } >>"$scratch/failed"
        marked "$1" | xargs -r bash -c 'kill -KILL "$@"' kill 2>/dev/null || true
    fi
}

# look_at_check ID: finishes the check if it has ended, or has used up its time.
look_at_check() {
    local is_alive=true
    kill -0 "${pids[$1]}" 2>/dev/null || is_alive=false
    if [[ -s $scratch/$1.status ]]; then
        finish_check "$1" "$(<"$scratch/$1.status")"
    elif ! $is_alive; then
        finish_check "$1" killed
    elif ((SECONDS >= ${deadlines[$1]})); then
        finish_check "$1" "timed out"
    fi
}

# Runs the checks until all lanes are empty, also after a failure.
run_checks() {
    local lane id
    while true; do
        for lane in "${!queued[@]}"; do
            while ((${started[$lane]:=0} < ${queued[$lane]} && ${busy[$lane]:=0} < ${WIDTH[$lane]:-1})); do
                start_check "$lane.${started[$lane]}"
                started[$lane]=$((${started[$lane]} + 1)) busy[$lane]=$((${busy[$lane]} + 1))
            done
        done
        ((${#pids[@]})) || return 0
        read -r -t 60 -u 3 || for id in "${!pids[@]}"; do echo "waiting for ${names[$id]}"; done
        for id in "${!pids[@]}"; do look_at_check "$id"; done
    done
}

report() {
    local status=$? id
    trap '' HUP INT TERM
    for id in "${!pids[@]}"; do finish_check "$id" interrupted; done
    ((status == 0)) || fail "the run has ended early ($status)"
    if ((passed > 30)); then
        printf '\n%7s %7s %7s  %s\n' real user system "the 30 slowest, in seconds"
        sort -rn "$scratch/times" | tee "${CARGO_TARGET_DIR:-target}/test-times" | sed -n 1,30p
    fi
    # A long log is often read only at its end.
    [[ ! -f $scratch/failed ]] || cat "$scratch/failed"
    rm -rf "$scratch"
    printf '\nFinished after %d s.\n' "$SECONDS"
    [[ -z $left_out ]] || echo "$left_out"
    ((skipped == 0)) || printf 'SKIPPED: %s\n' "${notes[@]}"
    ((${#failures[@]} == 0)) || printf 'FAILED: %s\n' "${failures[@]}"
    echo "$passed passed, ${#failures[@]} failed, $skipped skipped"
    exit $((${#failures[@]} > 0))
}
trap report EXIT
trap 'exit 130' HUP INT TERM
