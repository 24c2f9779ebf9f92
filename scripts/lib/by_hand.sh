# shellcheck shell=bash
# Runs servers with the commands that an operator types, in an empty directory. Sourced by the
# scenarios for operations. They use a loopback address of their own, so several can run at once.
#
# Server N is called SN, listens on the ports 800N and 900N, and has the data directory dN.

# shellcheck source=scripts/lib/scenario.sh
source "$(dirname "${BASH_SOURCE[0]}")/scenario.sh"

build_quorate
BIN=$(realpath "$BIN") BEGUN=$(now_ms) HOST=127.$((1 + $$ / 65536)).$(($$ / 256 % 256)).$(($$ % 256))
mkdir -p "$TARGET"
DIR=$(mktemp -d "$TARGET/scenario.XXXXXX")
cd "$DIR" || exit
ln -s "$BIN" quorate
export PATH=$PWD:$PATH XDG_CONFIG_HOME=$PWD/config NO_PROXY=$HOST no_proxy=$HOST
# The time limits suit a busy machine.
export QUORATE_SERVERS=$HOST:8001,$HOST:8002,$HOST:8003 QUORATE_TIMEOUT=60s QUORATE_ELECTION_TIMEOUT=300ms

kill_all() {
    local file
    for file in *.pid; do kill_now "$file"; done
}

clean_up() {
    local status=$?
    ((status == 0)) || tail -n 8 ./*.log >&2 || true
    ((${#BACKGROUND[@]} == 0)) || kill "${BACKGROUND[@]}" 2>/dev/null || true
    kill_all
    rm -rf "$DIR"
    ((status != 0)) || print_duration
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# Prints the path of the test build that stands for the next release.
next_version() {
    [[ -n ${QUORATE_TEST_NEXT_BIN:-} ]] ||
        cargo build --locked --quiet --manifest-path "$ROOT/Cargo.toml" --example next_version >&2 || return
    say "${QUORATE_TEST_NEXT_BIN:-$TARGET/debug/examples/next_version}"
}

# as_server N COMMAND…: runs the command with the name, directory and addresses of server N.
as_server() { "${@:2}" --name "S$1" --data "d$1" --listen "$HOST:800$1" --peer-listen "$HOST:900$1"; }

# serve N [FLAG…]: starts server N with the program in PROGRAM, or with quorate.
serve() { as_server "$1" launch "S$1.pid" "S$1.log" "${PROGRAM:-quorate}" server "${@:2}"; }

# soon COMMAND…: repeats the command until it succeeds.
soon() { wait_until 60 "$@" >soon.out 2>&1 || die "still failing after 60 s: $*" $'\n'"$(tail -n 30 soon.out)"; }

# prints TEXT COMMAND…: succeeds if the output of the command contains TEXT.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    [[ -n $1 && $output == *"$1"* ]] || { say "'${*:2}' should print '$1': $output" >&2 && false; }
}

# request N PATH [CURL OPTION…]: prints the answer of server N.
request() {
    local keys=() scheme=http
    [[ -z ${QUORATE_CA:-} ]] || scheme=https keys=(--cacert "$QUORATE_CA" --oauth2-bearer "$(<"$QUORATE_TOKEN_FILE")")
    curl -sS --max-time 10 "${keys[@]}" "${@:3}" "$scheme://$HOST:800$1/$2"
}

until_ready() { soon request "$1" readyz --fail; }

# use_keys_of N: lets all commands use the authority and the administrator's token in dN.
use_keys_of() {
    cp "d$1/ca.pem" "d$1/admin.token" .
    export QUORATE_CA=$PWD/ca.pem QUORATE_TOKEN_FILE=$PWD/admin.token
}

# join N [FLAG…]: starts server N with an empty directory, and waits until it has caught up.
join() {
    local token=()
    [[ -z ${QUORATE_CA:-} ]] || { quorate token create --server >"S$1.token" 2>/dev/null && token=(--token-file "S$1.token"); }
    rm -rf "d$1"
    serve "$@" --join "$HOST:9001,$HOST:9002,$HOST:9003" "${token[@]}"
    until_ready "$1"
}

promote() { soon quorate cluster promote "S$1"; }

# new_cluster SERVERS [--tls]: replaces all processes with a new cluster.
new_cluster() {
    local n
    kill_all
    rm -rf d? ./*.log config
    unset QUORATE_CA QUORATE_TOKEN_FILE
    as_server 1 "${PROGRAM:-quorate}" cluster init "${@:2}" 2>S1.log
    (($# == 1)) || use_keys_of 1
    serve 1
    until_ready 1
    for ((n = 2; n <= $1; n++)); do
        join "$n"
        promote "$n"
    done
}

primary_now() { quorate cluster status --json 2>/dev/null | json_field primary | grep -o '[1-9]'; }
# Prints the number of the primary.
leader() { wait_until 60 primary_now; }

# state_of N: prints the revision and the state hash of server N, as JSON fields.
state_of() { request "$1" v1/status | grep -o '"revision":[0-9]*,"state_hash":"[0-9a-f]*"' | sed -n 1p; }

# same_state N…: succeeds if these servers have the same revision and state hash.
same_state() {
    local first n
    first=$(state_of "$1") || return
    for n; do prints "$first" state_of "$n" || return; done
}

# Adds 1 to a counter again and again, with the program in PROGRAM, or with quorate. Each reply is a
# line in the file `adds`: its time and the value.
start_load() {
    : >adds
    touch loading
    (
        while [[ -e loading ]]; do
            value=$("${PROGRAM:-quorate}" client add 1 2>>load.log)
            say "$(now_ms) $value" >>adds
            sleep 0.05
        done
    ) &
    BACKGROUND=($!)
    load_continues
}

acknowledged() { wc -l <adds; }
has_added() { (($(acknowledged) >= $1)); }
load_continues() { soon has_added $(($(acknowledged) + 3)); }

# Ends the load, and checks that each add was applied exactly once.
check_load() {
    rm loading
    wait "${BACKGROUND[0]}" || die "an add failed"
    BACKGROUND=()
    [[ $(quorate client get) == "$(acknowledged)" ]] || die "$(acknowledged) adds gave $(quorate client get)"
    ok "$(acknowledged) adds, each applied once; the longest pause was $(longest_pause) ms"
}

longest_pause() { awk 'NR > 1 && $1 - last > most { most = $1 - last } { last = $1 } END { print most }' adds; }
