# shellcheck shell=bash
# Functions for the servers of a cluster: their names, addresses and processes. Sourced by other
# scripts. Uses DIR, the directory of the cluster, and BIN. `list_names` and `bring_up` set NAMES.

NAMES=()

# number NAME: prints the number of a server or detector, which is part of its ports. The witness
# has 0.
number() {
    local number=${1#LFD}
    number=${number#S}
    say "${number/#W/0}"
}
url() { say "$(scheme)://127.0.0.1:$((8000 + $(number "$1")))"; }
peer() { say "127.0.0.1:$((9000 + $(number "$1")))"; }
pid_file() { say "$DIR/$1/pid"; }
has_identity() { [[ -f $DIR/$1/data/identity.json ]]; }

# A secured cluster (`up --tls`) has the directory DIR/keys, with the certificate of its authority
# and the administrator's token.
is_secured() { [[ -d $DIR/keys ]]; }
scheme() { if is_secured; then say https; else say http; fi; }

# Lets `http_get` and `as_admin` reach the cluster, if it is secured.
use_keys() {
    local file keys=$DIR/keys
    is_secured || return 0
    # The user may have replaced the authority, or put another token into admin.token.
    for file in "$DIR"/*/data/ca.pem; do
        [[ ! $file -nt $keys/ca.pem ]] || cp -p "$file" "$keys/"
    done
    # A file, because the arguments of curl are visible to other users.
    [[ ! $keys/admin.token -nt $keys/header ]] || say "authorization: Bearer $(<"$keys/admin.token")" >"$keys/header"
    # shellcheck disable=SC2034 # `http_get` uses it
    CURL_KEYS=(--cacert "$keys/ca.pem" -H "@$keys/header")
}

# as_admin WORD…: runs quorate with the administrator's token, if the cluster is secured.
as_admin() {
    if is_secured; then
        QUORATE_CA=$DIR/keys/ca.pem QUORATE_TOKEN_FILE=$DIR/keys/admin.token "$BIN" "$@"
    else
        "$BIN" "$@"
    fi
}

# collect_keys NAME: copies the keys from the directory of the cluster's first server.
collect_keys() {
    is_secured || return 0
    [[ ! $DIR/$1/data/admin.token -nt $DIR/keys/admin.token ]] || cp "$DIR/$1/data/admin.token" "$DIR/keys/"
    use_keys
}

# token_flags NAME: prints the flags with which a server joins a secured cluster.
token_flags() { ! is_secured || say --token-file "$DIR/$1/token"; }

# make_token NAME: writes the token for a server that has no data yet, if the cluster is secured.
make_token() {
    if ! is_secured || has_identity "$1"; then return 0; fi
    mkdir -p "$DIR/$1"
    # A detector may have just launched the first server.
    refresh_pids
    as_admin token create --server --servers "$(running_urls)" >"$DIR/$1/token" ||
        die "cannot create a token for $1; see the message above"
}

# Sets NAMES to the servers that have a directory.
list_names() {
    local path
    use_keys
    NAMES=()
    for path in "$DIR"/S[1-9]; do [[ -d $path ]] && NAMES+=("${path##*/}"); done
    return 0
}

# data_directory PID WORD…: prints the absolute path of --data in the command line WORD… of a
# process.
data_directory() {
    local pid=$1 data=''
    shift
    while (($#)); do
        case $1 in
            --data) data=${2:-} ;;
            --data=*) data=${1#--data=} ;;
        esac
        shift
    done
    # The path may be relative, or contain links.
    [[ $data == /* ]] || data=$(readlink "/proc/$pid/cwd" 2>/dev/null)/$data
    realpath -m -- "$data"
}

# processes: prints "server|lfd|gfd|rm NAME PID" for each process of this cluster, also for those
# that this script did not start. Servers and their detectors have a --data directory in DIR. The
# others write their logs there.
processes() {
    local file pid words data name here
    here=$(realpath -m -- "$DIR")
    while read -r file; do
        pid=${file#/proc/} pid=${pid%/cmdline}
        # The process may have exited.
        { mapfile -d '' -t words <"$file"; } 2>/dev/null || continue
        case ${words[1]:-} in
            server | lfd)
                data=$(data_directory "$pid" "${words[@]}")
                name=$(basename "$(dirname "$data")")
                [[ $data != "$here/$name/data" ]] || say "${words[1]} $name $pid"
                ;;
            gfd | rm)
                name=${words[1]^^}
                [[ $(readlink "/proc/$pid/fd/1" 2>/dev/null) != "$here/$name/log" ]] || say "${words[1]} $name $pid"
                ;;
        esac
    done < <(grep -lszxE -- '(--data=)?(.*/)?(S[1-9]|W)/data/?|gfd|rm' /proc/[0-9]*/cmdline 2>/dev/null || true)
}

# Updates the pid files of all processes. A file can be missing, or name a process that was
# restarted since. Deletes the pid files of other clusters' processes, which a copy of a directory
# contains.
refresh_pids() {
    local role name pid start file words found
    found=$(processes)
    for file in "$DIR"/*/pid; do
        pid=$(own_pid "$file") || continue
        { mapfile -d '' -t words <"/proc/$pid/cmdline"; } 2>/dev/null || continue
        # Keeps the pid of a process that is just starting or exiting; it has another command line.
        [[ ${words[1]:-} =~ ^(server|lfd|gfd|rm)$ ]] || continue
        grep -q " $pid\$" <<<"$found" || rm -f "$file"
    done
    [[ -n $found ]] || return 0
    while read -r role name pid; do
        [[ $role != lfd ]] || name=LFD${name#S}
        file=$(pid_file "$name")
        [[ $(own_pid "$file") != "$pid" ]] || continue
        read -r _ start < <(process_stat "$pid") || continue
        if [[ ! -d $DIR/$name ]]; then
            mkdir -p "$DIR/$name"
            [[ $name != S* ]] || NAMES+=("$name")
        fi
        say "$pid $start" >"$file"
    done <<<"$found"
}

# users_of NAME: prints the pids of all processes that use the server's directory.
users_of() { processes | while read -r role name pid; do [[ $role != server || $name != "$1" ]] || say "$pid"; done; }
unused() { [[ -z $(users_of "$1") ]]; }

# end_users NAME: kills all processes that use the server's directory, and waits until they have
# exited, so that the directory can be deleted.
end_users() {
    local pid
    refresh_pids
    kill_now "$(pid_file "$1")"
    for pid in $(users_of "$1"); do kill -s KILL "$pid" 2>/dev/null || true; done
    wait_until 10 unused "$1" ||
        die "process $(users_of "$1" | paste -sd' ') still uses $DIR/$1/data, so nothing was deleted. Stop it first; 'ps' shows its state"
}

require_name() {
    case $1 in
        S[1-9]) ;;
        W | LFD[1-9] | LFDW | GFD | RM) is_managed || die "there is no $1: this cluster has only servers (--bare)" ;;
        *) usage "'$1' is not a name; valid names are S1, S2, …, W, LFD1, LFD2, …, GFD and RM" ;;
    esac
    [[ -d $DIR/$1 ]] || die "there is no $1 in $DIR; '${0##*/} up N' creates a cluster with N servers, or adds servers to one"
}

require_server_ports() {
    require_free "$((8000 + $(number "$1")))" "$1"
    require_free "$((9000 + $(number "$1")))" "the peers of $1"
}

require_running() {
    require_name "$1"
    is_running "$(pid_file "$1")" || die "$1 is not running"
}

any_running() {
    local name
    for name in "${NAMES[@]}"; do is_running "$(pid_file "$name")" && return; done
    return 1
}

# join_list COMMAND WORD…: prints the output of COMMAND for each WORD, separated by commas.
join_list() {
    local command=$1 word list=''
    shift
    for word; do list+=${list:+,}$("$command" "$word"); done
    say "$list"
}

running_urls() {
    local name running=()
    for name in "${NAMES[@]}"; do is_running "$(pid_file "$name")" && running+=("$name"); done
    join_list url "${running[@]}"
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
any_primary() { primary >/dev/null; }

is_ready() { http_get "$(url "$1")/readyz" >/dev/null; }

# is_voter NAME: succeeds if both the server and the cluster report that it votes. The cluster's
# status alone is not enough, because the old replica of a wiped server may still be a voter.
is_voter() {
    local role
    role=$(http_get "$(url "$1")/v1/status" | json_field role) || return 1
    [[ $role == primary || $role == backup ]] && [[ ,$(cluster_field voters), == *"\"$1\""* ]]
}

# check_alive NAME: if the server has exited, prints the end of its log and fails.
check_alive() {
    is_running "$(pid_file "$1")" && return
    warn "$1 has exited. The last lines of its log, $DIR/$1/log:"
    tail -n 8 "$DIR/$1/log" >&2
    exit 1
}

start_server() {
    local name=$1 other others=() join=() token
    require_server_ports "$name"
    mkdir -p "$DIR/$name"
    if ! has_identity "$name"; then
        for other in "${NAMES[@]}"; do
            [[ $other != "$name" ]] && has_identity "$other" && others+=("$other")
        done
        ((${#others[@]})) || die "$name has no data, and there is no other server to join; 'up' creates a new cluster"
        join=(--join "$(join_list peer "${others[@]}")")
    fi
    make_token "$name"
    mapfile -t token < <(token_flags "$name")
    launch "$(pid_file "$name")" "$DIR/$name/log" "$BIN" server --name "$name" --data "$DIR/$name/data" \
        --listen "127.0.0.1:$((8000 + $(number "$name")))" --peer-listen "$(peer "$name")" "${join[@]}" "${token[@]}"
}

# is_half_done: succeeds if a change of the voters has completed only the first of its two steps.
# Until it is finished, the cluster needs a majority of both the old and the new voters.
is_half_done() { [[ $(cluster_field joint) == true ]]; }

# settle NAME: waits until the server is a voter and ready. Promotes it if it is a learner or was
# removed. Also promotes it if a change is half done, because the next change finishes that one.
# Fails if there is no primary for 10 s.
settle() {
    local name=$1 end=$((SECONDS + 60)) missed='' message='' role
    until is_voter "$name" && is_ready "$name" && ! is_half_done; do
        check_alive "$name"
        ((SECONDS < end)) || die "$name is not a ready voter after 60 s${message:+ (last error: $message)}; see its log $DIR/$name/log"
        if any_primary; then missed=''; else missed=${missed:-$SECONDS}; fi
        [[ -z $missed ]] || ((SECONDS - missed < 10)) || die "$name runs, but the cluster has no primary. It needs a majority of the voters, each with its data;" \
            "'scripts/cluster.sh status' shows which servers are missing"
        role=$(http_get "$(url "$name")/v1/status" | json_field role) || role=''
        if [[ $role == learner || $role == removed ]] || is_half_done; then
            # The cluster refuses until the server has caught up, so an error here is not final.
            message=$(as_admin cluster promote "$name" --servers "$(running_urls)" 2>&1) && message='' && continue
        fi
        sleep 0.1
    done
}

# Creates the cluster with S1, unless a server here already belongs to one. With TLS=yes, the new
# cluster is secured.
init_once() {
    local name
    for name in "${NAMES[@]}"; do
        has_identity "$name" || continue
        # `quorate cluster restore` may have created the server.
        [[ ! -f $DIR/$name/data/admin.token ]] || { mkdir -p "$DIR/keys" && collect_keys "$name"; }
        [[ -z ${TLS:-} ]] || is_secured || die "this cluster is not secured, and cannot be secured later; 'down --clean' deletes it"
        use_keys
        return
    done
    ! has_identity W || die "only the witness has data, and this script cannot continue from it." \
        "Run 'quorate recover plan $DIR/W/data', or delete the cluster with 'down --clean'"
    mkdir -p "$DIR/S1"
    [[ -z ${TLS:-} ]] || mkdir -p "$DIR/keys"
    "$BIN" cluster init --name S1 --data "$DIR/S1/data" --listen 127.0.0.1:8001 --peer-listen 127.0.0.1:9001 \
        ${TLS:+--tls} >>"$DIR/S1/log" 2>&1 || {
        tail -n 5 "$DIR/S1/log" >&2
        die "'quorate cluster init' failed; see its message above"
    }
    collect_keys S1
}

# bring_up COUNT: starts all existing servers, and new ones if there are fewer than COUNT (0 means 3
# for a new cluster). Waits until all are voters and ready. Sets NAMES.
bring_up() {
    local count=$1 number name
    list_names
    ((count)) || count=$((${#NAMES[@]} ? ${#NAMES[@]} : 3))
    for ((number = 1; number <= count; number++)); do [[ -d $DIR/S$number ]] || NAMES+=("S$number"); done
    for name in "${NAMES[@]}"; do
        is_running "$(pid_file "$name")" || require_server_ports "$name"
    done
    init_once
    for name in "${NAMES[@]}"; do
        has_identity "$name" && is_gone "$(pid_file "$name")" && start_server "$name"
        is_paused "$(pid_file "$name")" && signal CONT "$(pid_file "$name")"
    done
    if ! wait_until 30 any_primary; then
        for name in "${NAMES[@]}"; do ! has_identity "$name" || check_alive "$name"; done
        die "no primary after 30 s. The cluster needs a majority of the voters, each with its data." \
            "'scripts/cluster.sh status' shows which servers are missing, and the logs $DIR/S*/log show why." \
            "'scripts/cluster.sh down --clean' deletes the cluster"
    fi
    for name in "${NAMES[@]}"; do is_running "$(pid_file "$name")" || start_server "$name"; done
    for name in "${NAMES[@]}"; do settle "$name"; done
}

# Deletes the files of a cluster whose processes have exited. Other files in DIR stay.
clean_up() {
    local name
    ((${#NAMES[@]})) || return 0
    for name in $(server_names) $(role_names); do rm -rf "${DIR:?}/$name"; done
    rm -f "$DIR/managed"
    rm -rf "${DIR:?}/keys"
    rmdir "$DIR" 2>/dev/null || true
    say "Deleted the cluster in $DIR."
}
