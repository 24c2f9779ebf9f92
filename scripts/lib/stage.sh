# shellcheck shell=bash
# Starts a temporary cluster with all detectors, and deletes it when the script ends. Sourced by the
# scenarios and the soak tests.

# shellcheck source=scripts/lib/process.sh
source "$(dirname "${BASH_SOURCE[0]}")/process.sh"
# shellcheck source=scripts/lib/servers.sh
source "$(dirname "${BASH_SOURCE[0]}")/servers.sh"
# shellcheck source=scripts/lib/detectors.sh
source "$(dirname "${BASH_SOURCE[0]}")/detectors.sh"

# Background processes of the script, such as clients, which end with it. The cluster's processes
# are not among them.
BACKGROUND=()

step() { say "" "${BOLD}$*${PLAIN}"; }
ok() { say "  ${GREEN}ok${PLAIN}  $*"; }
SERVERS=http://127.0.0.1:8001,http://127.0.0.1:8002,http://127.0.0.1:8003
ask() { "$BIN" client --servers "$SERVERS" --timeout 15s "$@"; }

# start_show_cluster MODE [SERVERS]: starts a witness, the detectors, the manager, and three or
# SERVERS servers. MODE is active, passive or empty.
start_show_cluster() {
    local name
    build_quorate
    BEGUN=$(now_ms)
    mkdir -p "$TARGET"
    DIR=$(mktemp -d "$TARGET/cluster-show.XXXXXX")
    trap end_show_cluster EXIT
    trap 'exit 130' INT TERM
    dev up "${2:-3}" ${1:+--mode "$1"} >/dev/null
    list_names
    # Repairs begin earlier than by default, so that the script is short.
    "$BIN" cluster set stabilization 1s --servers "$SERVERS" >/dev/null
    for name in "${NAMES[@]}"; do ok "$name on $(url "$name"), process $(own_pid "$(pid_file "$name")")"; done
    ok "all servers are voters and ready; the primary is $(primary)"
}

end_show_cluster() {
    local status=$? name
    trap - EXIT INT TERM
    rm -f "$DIR/work"
    ((status == 0)) || for name in $(role_names); do
        [[ -f $DIR/$name/log ]] && warn "the last lines of the log of $name:" && tail -n 4 "$DIR/$name/log" >&2
    done
    ((${#BACKGROUND[@]} == 0)) || kill "${BACKGROUND[@]}" 2>/dev/null || true
    ((${#BACKGROUND[@]} == 0)) || wait "${BACKGROUND[@]}" || true
    clean_up >/dev/null
    rm -rf "${DIR:?}"
    exit "$status"
}

# kill_and_hold NAME: kills a server, and keeps it down.
kill_and_hold() { dev kill "$1" --stay >/dev/null; }

# replica NAME: prints "REVISION HASH" of a server's state.
replica() {
    local json
    json=$(http_get "$(url "$1")/v1/status") || return 1
    say "$(json_field revision <<<"$json") $(json_field state_hash <<<"$json")"
}
replicas_agree() {
    local first
    first=$(replica S1) && [[ $first == *' '?* && $(replica S2) == "$first" && $(replica S3) == "$first" ]]
}

# check_replicas: waits until all replicas have the same state.
check_replicas() {
    local revision hash
    wait_until 20 replicas_agree || die "the replicas differ: S1 $(replica S1); S2 $(replica S2); S3 $(replica S3)"
    read -r revision hash < <(replica S1)
    ok "all three replicas are at revision $revision with state hash $hash"
}

print_duration() { say "" "${GREEN}Done${PLAIN} in $((($(now_ms) - BEGUN) / 1000)) s."; }
