# shellcheck shell=bash
# Functions for a managed cluster, which repairs itself. It has a local detector for each server,
# the global detector, the manager and a witness. Sourced by other scripts.
#
# The detectors launch the servers. A server survives if its detector is killed, so the scripts find
# servers by their directories (see servers.sh).

GFD=127.0.0.1:8101
RM=127.0.0.1:8102

is_managed() { [[ -e $DIR/managed ]]; }
lfd_of() { say "LFD${1#S}"; }
lfd_address() { say "127.0.0.1:$((8200 + $(number "$1")))"; }

# Prints the names of the detectors and the manager of this cluster.
role_names() {
    local name
    for name in GFD RM LFD{1..9} LFDW; do [[ ! -d $DIR/$name ]] || say "$name"; done
}

# Prints the names of the servers of this cluster, including the witness.
server_names() {
    say "${NAMES[@]}"
    [[ ! -d $DIR/W ]] || say W
}

# request_lfd SERVER REQUEST: sends a request (launch, stop or hold) to the server's local detector.
request_lfd() {
    curl -fsS --noproxy '*' --max-time 5 "${CURL_KEYS[@]}" -X POST "$(scheme)://$(lfd_address "$1")/v1/$2" >/dev/null 2>&1
}

# require_detector SERVER CONSEQUENCE: fails if the server's detector does not run or is paused. A
# paused detector would execute a request only after it resumes.
require_detector() {
    local lfd
    lfd=$(lfd_of "$1")
    is_gone "$(pid_file "$lfd")" && die "$lfd is not running, so $2: 'start $lfd' first"
    ! is_paused "$(pid_file "$lfd")" || die "$lfd is paused, so $2: 'resume $lfd' first"
}

# Prints the flags with which the global detector and the manager use the certificate of S1, if the
# cluster is secured.
identity_flags() { ! is_secured || say --identity "$DIR/S1/data"; }

start_gfd() {
    local identity
    require_free 8101 GFD
    mkdir -p "$DIR/GFD"
    mapfile -t identity < <(identity_flags)
    launch "$(pid_file GFD)" "$DIR/GFD/log" "$BIN" gfd --listen "$GFD" "${identity[@]}"
}

# start_rm [MODE]
start_rm() {
    local identity
    require_free 8102 RM
    mkdir -p "$DIR/RM"
    mapfile -t identity < <(identity_flags)
    launch "$(pid_file RM)" "$DIR/RM/log" "$BIN" rm --listen "$RM" --gfd "$GFD" ${1:+--mode "$1"} "${identity[@]}"
}

# start_lfd SERVER: starts the server's local detector, which launches or adopts the server.
start_lfd() {
    local name=$1 lfd other others=() role=() token
    lfd=$(lfd_of "$name")
    require_free "$((8200 + $(number "$name")))" "$lfd"
    if is_gone "$(pid_file "$name")"; then require_server_ports "$name"; fi
    mkdir -p "$DIR/$name" "$DIR/$lfd"
    for other in "${NAMES[@]}"; do [[ $other == "$name" ]] || others+=("$other"); done
    [[ $name != W ]] || role=(--role witness)
    make_token "$name"
    mapfile -t token < <(token_flags "$name")
    launch "$(pid_file "$lfd")" "$DIR/$lfd/log" "$BIN" lfd --name "$lfd" --listen "$(lfd_address "$name")" --gfd "$GFD" -- \
        server --name "$name" --data "$DIR/$name/data" --listen "127.0.0.1:$((8000 + $(number "$name")))" \
        --peer-listen "$(peer "$name")" "${role[@]}" ${others:+--join "$(join_list peer "${others[@]}")"} "${token[@]}"
}

start_role() {
    case $1 in
        GFD) start_gfd ;;
        RM) start_rm ;;
        LFDW) start_lfd W ;;
        LFD*) start_lfd "S${1#LFD}" ;;
    esac
}

# all_vote NAME…: succeeds if all these servers are voters and ready, and no repair is left to do.
all_vote() {
    local name
    for name; do is_voter "$name" && is_ready "$name" || return 1; done
    repaired
}

# Succeeds if the manager has no repair to do. Servers that are kept down may still be missing.
repaired() { [[ $(http_get "$(scheme)://$RM/v1/rm" | json_field repaired) == true ]]; }

# Succeeds if no repair is left to do, and the cluster has its full redundancy.
settled() { [[ $(http_get "$(scheme)://$RM/v1/rm" | json_field settled) == true ]]; }

# voters_are NAME…: succeeds if exactly these servers vote, and no repair is left to do.
voters_are() {
    local name list=''
    for name; do list+=${list:+,}\"$name\"; done
    [[ $(cluster_field voters | tr ',' '\n' | sort | paste -sd,) == "$list" ]] && repaired
}

# bring_up_managed COUNT MODE: starts the servers as `bring_up` does, and also the witness, the
# detectors and the manager. MODE is active, passive, or empty for no change.
bring_up_managed() {
    local count=$1 mode=$2 name size
    list_names
    ((count)) || count=$((${#NAMES[@]} ? ${#NAMES[@]} : 3))
    local number
    for ((number = 1; number <= count; number++)); do [[ -d $DIR/S$number ]] || NAMES+=("S$number"); done
    refresh_pids
    for name in "${NAMES[@]}" W; do is_running "$(pid_file "$name")" || require_server_ports "$name"; done
    init_once
    touch "$DIR/managed"
    is_running "$(pid_file GFD)" || start_gfd
    # Servers with data come first, because the others need their majority.
    for name in "${NAMES[@]}" W; do
        ! has_identity "$name" || is_running "$(pid_file "$(lfd_of "$name")")" || start_lfd "$name"
    done
    for name in "${NAMES[@]}"; do
        is_running "$(pid_file "$(lfd_of "$name")")" && continue
        # In a secured cluster, a new server needs a token, which a primary creates.
        ! is_secured || has_identity "$name" || wait_until 30 any_primary || true
        start_lfd "$name"
    done
    # Starts servers that are kept down, and resumes paused processes.
    for name in $(role_names) W; do ! is_paused "$(pid_file "$name")" || signal CONT "$(pid_file "$name")"; done
    for name in "${NAMES[@]}"; do
        wait_until 5 request_lfd "$name" launch || true
        ! is_paused "$(pid_file "$name")" || signal CONT "$(pid_file "$name")"
    done
    if ! wait_until 30 any_primary; then
        die "no primary after 30 s. The cluster needs a majority of the voters, each with its data." \
            "'scripts/cluster.sh status' shows which servers are missing, and the logs $DIR/LFD*/log show why." \
            "'scripts/cluster.sh down --clean' deletes the cluster"
    fi
    size=$(http_get "$(url "$(primary)")/v1/cluster" | json_field target-size) || size=''
    [[ $size == "${#NAMES[@]}" ]] || as_admin cluster set target-size "${#NAMES[@]}" --servers "$(join_list url "${NAMES[@]}")" \
        >/dev/null || die "cannot set target-size; see the message above"
    [[ -z ${STABILIZATION:-} ]] || as_admin cluster set stabilization "$STABILIZATION" \
        --servers "$(join_list url "${NAMES[@]}")" >/dev/null || die "cannot set stabilization; see the message above"
    is_running "$(pid_file RM)" || start_rm "$mode"
    is_running "$(pid_file LFDW)" || start_lfd W
    wait_until 5 request_lfd W launch || true
    wait_until 60 all_vote "${NAMES[@]}" || {
        as_admin rm explain >&2 || true
        die "not all of ${NAMES[*]} are voters and ready after 60 s; see above what the manager waits for"
    }
    refresh_pids
}

is_back() { if [[ $1 == W ]]; then is_ready W && repaired; else all_vote "$1"; fi; }

# missing_roles NAME…: prints those of these detectors and managers that are down or paused.
missing_roles() {
    local name missing=()
    for name; do
        if is_gone "$(pid_file "$name")" || is_paused "$(pid_file "$name")"; then missing+=("$name"); fi
    done
    say "${missing[*]}"
}

wait_ready() {
    wait_until 60 is_ready "$1" || die "$1 is not ready after 60 s; see its log $DIR/$(lfd_of "$1")/log"
}

# wait_back NAME: waits until a restarted server is ready, and no repair is left to do.
wait_back() {
    wait_ready "$1"
    is_gone "$(pid_file RM)" || wait_until 60 is_back "$1" || {
        as_admin rm explain >&2 || true
        die "the manager has not finished its repairs after 60 s; see above what it waits for"
    }
    refresh_pids
}

# Kills all processes of a cluster whose data will be deleted. The detectors end first, because they
# restart servers.
kill_cluster() {
    local name
    refresh_pids
    for name in $(role_names); do kill_now "$(pid_file "$name")"; done
    for name in $(server_names); do end_users "$name"; done
}

# Stops a managed cluster. The manager stops first, so that it starts no repairs. The local
# detectors stop their servers.
stop_managed() {
    local name files=()
    refresh_pids
    is_gone "$(pid_file RM)" || stop_all 5 "$(pid_file RM)"
    # A paused server cannot shut down.
    for name in $(server_names); do signal CONT "$(pid_file "$name")" || true; done
    for name in $(role_names); do is_gone "$(pid_file "$name")" || files+=("$(pid_file "$name")"); done
    ((${#files[@]} == 0)) || stop_all 25 "${files[@]}"
    files=()
    # Some servers may still run, because their detector was killed or has just restarted them.
    refresh_pids
    for name in $(server_names); do is_gone "$(pid_file "$name")" || files+=("$(pid_file "$name")"); done
    ((${#files[@]} == 0)) || stop_all 20 "${files[@]}"
}
