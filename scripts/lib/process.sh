# shellcheck shell=bash
# Functions for messages, the quorate binary, processes and polling. Sourced by other scripts.
#
# A pid file contains "PID START". START is the start time of the process in clock ticks (field 22
# of /proc/PID/stat). The system reuses pids, so the scripts send signals only to a process with the
# same start time.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
TARGET=${CARGO_TARGET_DIR:-$ROOT/target}

# shellcheck disable=SC2034 # the scripts that source this one use them
if [[ -t 1 ]]; then BOLD=$'\e[1m' GREEN=$'\e[32m' PLAIN=$'\e[0m'; else BOLD='' GREEN='' PLAIN=''; fi
if [[ -t 2 ]]; then RED=$'\e[31m' END=$'\e[0m'; else RED='' END=''; fi

# say LINE…: prints each argument as a line.
say() { printf '%s\n' "$@"; }
warn() { printf '%s%s%s\n' "$RED" "$*" "$END" >&2; }
die() {
    warn "${0##*/}: $*"
    exit 1
}
usage() {
    warn "${0##*/}: $1"
    say "see '${0##*/} --help'" >&2
    exit 2
}

now_ms() { date +%s%3N; }

# wait_until SECONDS COMMAND…: repeats the command until it succeeds. Fails after SECONDS.
wait_until() {
    local end=$(($(now_ms) + $1 * 1000))
    shift
    until "$@"; do
        (($(now_ms) < end)) || return 1
        sleep 0.1
    done
}

# The profile of cargo for `build_quorate`. Scripts that measure nothing set it to `quick`.
BUILD_PROFILE=release

# build PROFILE: builds TARGET/PROFILE/quorate.
build() {
    local binary=$TARGET/$1/quorate flags=(--profile "$1" --locked --quiet)
    # jemalloc would make this build half as long again.
    [[ $1 != quick ]] || flags+=(--no-default-features --features scripts)
    if command -v cargo >/dev/null; then
        [[ -x $binary ]] || say "Building $binary; the first time, this takes some minutes." >&2
        cargo build "${flags[@]}" --config "$ROOT/.cargo/config.toml" --manifest-path "$ROOT/Cargo.toml" --bin quorate >&2 ||
            die "cargo failed to build quorate; see its message above"
    elif [[ -x $binary ]]; then
        warn "cargo is not in the PATH: using the existing $binary"
    else
        die "cargo is not in the PATH, and $binary does not exist: install Rust (https://rustup.rs)," \
            "or set QUORATE_BIN to the path of a binary that has the command 'dev'"
    fi
}

# Sets BIN to QUORATE_BIN, or builds the binary.
build_quorate() {
    BIN=${QUORATE_BIN:-$TARGET/$BUILD_PROFILE/quorate}
    [[ -n ${QUORATE_BIN:-} ]] || build "$BUILD_PROFILE"
    [[ -x $BIN ]] || die "QUORATE_BIN=$BIN is not an executable file"
}

# find_dev BINARY: sets DEV to a binary that has the command `dev`, and fails if there is none. Older
# releases lack it; then another binary starts their processes.
find_dev() {
    for DEV in "$1" "$TARGET"/{quick,release,debug}/quorate; do
        [[ $DEV == */* ]] || DEV=./$DEV
        ! "$DEV" dev --help &>/dev/null || return 0
    done
    return 1
}

build_dev() {
    build quick
    DEV=$TARGET/quick/quorate
}

# process_stat PID: prints "STATE START" of a process. Fails if it does not exist.
process_stat() {
    local line fields
    { read -r line <"/proc/$1/stat"; } 2>/dev/null || return 1
    # The name of the process is in parentheses, and may contain spaces.
    read -ra fields <<<"${line##*) }"
    say "${fields[0]} ${fields[19]}"
}

# own_pid PIDFILE: prints the pid, if the process of this pid file still runs.
own_pid() {
    local pid start state now tasks
    [[ -f $1 ]] && read -r pid start <"$1" || return 1
    read -r state now < <(process_stat "$pid") || return 1
    [[ $state != X && $now == "$start" ]] || return 1
    # A killed process keeps its ports until all its threads have ended.
    tasks=("/proc/$pid/task/"*)
    [[ $state != Z ]] || ((${#tasks[@]} > 1)) || return 1
    say "$pid"
}
is_running() { own_pid "$1" >/dev/null; }
is_gone() { ! is_running "$1"; }

# is_paused PIDFILE: succeeds if the process is stopped by SIGSTOP.
is_paused() {
    local pid state
    pid=$(own_pid "$1") && read -r state _ < <(process_stat "$pid") && [[ $state == T ]]
}

# launch PIDFILE LOGFILE COMMAND…: starts a command in the background, in its own process group, so
# that Ctrl-C in the terminal does not reach it.
launch() {
    local pidfile=$1 log=$2 pid state start
    shift 2
    set -m
    nohup "$@" </dev/null >>"$log" 2>&1 &
    pid=$!
    set +m
    # Otherwise, bash would report on the terminal when the command ends.
    disown "$pid"
    read -r state start < <(process_stat "$pid") || true
    say "$pid ${start:-0}" >"$pidfile"
    [[ ${state:-Z} != [ZX] ]] || die "$1 exited at once; see its log $log"
}

# signal SIGNAL PIDFILE: sends a signal. Fails if the process does not run.
signal() {
    local pid
    pid=$(own_pid "$2") && kill -s "$1" "$pid" 2>/dev/null
}

# kill_now PIDFILE: sends SIGKILL, and waits until the process has exited.
kill_now() {
    signal KILL "$1" || true
    wait_until 10 is_gone "$1" || die "process $(own_pid "$1") has not exited 10 s after SIGKILL; 'ps' shows its state"
    rm -f "$1"
}

# stop_all SECONDS PIDFILE…: sends SIGTERM to all processes, and SIGKILL to those that still run
# after SECONDS.
stop_all() {
    local seconds=$1 file
    shift
    # A paused process handles SIGTERM only after SIGCONT.
    for file; do ! signal TERM "$file" || signal CONT "$file" || true; done
    wait_until "$seconds" all_gone "$@" || true
    for file; do
        if is_running "$file"; then
            warn "process $(own_pid "$file") ($file) has not exited $seconds s after SIGTERM: killing it"
        fi
        kill_now "$file"
    done
}
all_gone() {
    local file
    for file; do is_gone "$file" || return 1; done
}

# http_get URL: prints the body of the answer. Fails unless the status is 2xx.
http_get() { curl -fsS --noproxy '*' --max-time 2 "$1" 2>/dev/null; }

# json_field NAME: prints the value of the first field NAME in the JSON on stdin, without quotes.
json_field() {
    local json name=$1 pattern
    json=$(tr -d ' \n')
    pattern="\"$name\":(\"([^\"]*)\"|\[([^]]*)\]|([^],}]+))"
    [[ $json =~ $pattern ]] || return 1
    say "${BASH_REMATCH[2]}${BASH_REMATCH[3]}${BASH_REMATCH[4]}"
}
