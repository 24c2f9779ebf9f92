# shellcheck shell=bash
# Controls the cluster in DIR with `quorate dev`, and asks its servers. Sourced by other scripts,
# after process.sh. The cluster runs the binary BIN, on the default ports and without TLS.

NAMES=()

# dev WORD…: runs `quorate dev`.
dev() {
    [[ -n ${DEV:-} ]] || find_dev "$BIN" || build_dev
    QUORATE_DIR=$DIR QUORATE_BIN=$BIN "$DEV" dev "$@"
}

# port FIRST NAME: prints the port of a server, if that of the witness is FIRST.
port() { if [[ $2 == W ]]; then say "$1"; else say $(($1 + ${2#S})); fi; }
url() { say "http://127.0.0.1:$(port 8000 "$1")"; }
pid_file() { say "$DIR/$1/pid"; }

# Updates the pid files after a detector has relaunched a server, as each command of `dev` does.
refresh_pids() { dev status &>/dev/null || true; }

# Sets NAMES to the servers that have a directory, without the witness.
list_names() {
    local path
    NAMES=()
    for path in "$DIR"/S[1-9]; do [[ ! -d $path ]] || NAMES+=("${path##*/}"); done
}

# bring_up COUNT: starts servers without detectors, and sets NAMES.
bring_up() { dev up "$1" --bare >/dev/null && list_names; }
clean_up() { dev down --clean; }

# start_server NAME: starts a server that has data. Unlike `dev start`, this returns at once, so that
# the caller can measure the start.
start_server() {
    launch "$(pid_file "$1")" "$DIR/$1/log" "$BIN" server --name "$1" --data "$DIR/$1/data" \
        --listen "127.0.0.1:$(port 8000 "$1")" --peer-listen "127.0.0.1:$(port 9000 "$1")"
}

# cluster_field FIELD: prints a field of the cluster's status, from a server that knows the primary.
cluster_field() {
    local name json
    for name in "${NAMES[@]}"; do
        is_paused "$(pid_file "$name")" && continue
        json=$(http_get "$(url "$name")/v1/cluster") || continue
        [[ $(json_field primary <<<"$json") == S* ]] || continue
        json_field "$1" <<<"$json"
        return
    done
    return 1
}
primary() { cluster_field primary; }

is_ready() { http_get "$(url "$1")/readyz" >/dev/null; }
is_ready_voter() { is_ready "$1" && [[ $(cluster_field voters) == *"\"$1\""* ]]; }

# settle NAME: waits until a restarted server is ready and votes.
settle() { wait_until 60 is_ready_voter "$1" || die "$1 is not a ready voter after 60 s; see the logs in $DIR"; }
