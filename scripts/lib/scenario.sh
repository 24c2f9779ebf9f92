# shellcheck shell=bash
# Functions for the scenarios. Each of three clients sets its own register to a text with a count,
# and continues after the reply. At the end, `check_clients` checks that each text was answered
# once, in order. Sourced by scripts/scenarios/*.sh.

# shellcheck source=scripts/lib/stage.sh
source "$(dirname "${BASH_SOURCE[0]}")/stage.sh"

(($# == 0)) || {
    [[ $1 == -h || $1 == --help ]] || usage "a scenario takes no arguments"
    sed -n '2,/^set -/{/^set -/d;s/^# \{0,1\}//;p}' "$0"
    exit
}

BUILD_PROFILE=quick
CLIENTS=(C1 C2 C3)

lines_of() { { cat "$DIR/$1.out" 2>/dev/null || true; } | wc -l; }

start_clients() {
    local client
    for client in "${CLIENTS[@]}"; do
        # Not with `ask`, because `check_clients` sends a signal to the process itself.
        "$BIN" client --servers "$SERVERS" --timeout 15s loop --every 100ms --text "hello_${client}_" --name "$client" \
            >"$DIR/$client.out" 2>"$DIR/$client.err" &
        BACKGROUND+=($!)
    done
    go_on 'the clients work'
}

# all_beyond COUNT…: succeeds if each client has more answers than its COUNT.
all_beyond() {
    local client
    for client in "${CLIENTS[@]}"; do
        (($(lines_of "$client") > $1)) || return 1
        shift
    done
}

# go_on WHAT: waits until each client has five more answers, and prints WHAT.
go_on() {
    local client counts=()
    for client in "${CLIENTS[@]}"; do counts+=($(($(lines_of "$client") + 5))); done
    wait_until 30 all_beyond "${counts[@]}" || {
        cat "$DIR"/C?.err >&2
        die "not all clients get answers: C1 $(lines_of C1), C2 $(lines_of C2), C3 $(lines_of C3)"
    }
    ok "$1: answers so far C1 $(lines_of C1), C2 $(lines_of C2), C3 $(lines_of C3)"
}

# Ends the clients, and checks their answers: each client has counted from 1 without gaps or
# duplicates, and its register contains its last text, or the one in flight.
check_clients() {
    local client last value
    kill -s INT "${BACKGROUND[@]}" 2>/dev/null || true
    wait "${BACKGROUND[@]}" || die "a client failed: $(cat "$DIR"/C?.err)"
    BACKGROUND=()
    for client in "${CLIENTS[@]}"; do
        last=$(lines_of "$client")
        diff -q <(for ((n = 1; n <= last; n++)); do say "hello_${client}_$n"; done) "$DIR/$client.out" >/dev/null ||
            die "the answers to $client have gaps or duplicates: see $DIR/$client.out"
        value=$(ask register get --name "$client") || die "cannot read the register $client"
        [[ $value == "hello_${client}_$last" || $value == "hello_${client}_$((last + 1))" ]] ||
            die "the register $client contains $value, but the last answer was for number $last"
        ok "$client: $last texts, each answered once, in order; its register contains $value"
    done
}

# other_primary NAME: succeeds if there is a primary other than NAME.
other_primary() {
    local now
    now=$(primary) && [[ $now != "$1" ]]
}

# comes_back NAME: waits until a killed server was restarted and is ready.
comes_back() {
    wait_back "$1"
    ok "$1 was restarted and is ready; no repair is left to do"
}

# refused CAUSE COMMAND…: checks that the command fails, and names the cause.
refused() {
    local output
    if output=$("${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then die "'${*:2}' should fail with '$1': $output"; fi
    ok "refused: $1"
}
