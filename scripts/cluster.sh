#!/usr/bin/env bash
# Runs a Quorate cluster on this machine, for trials and tests.
#
#   up [N] [--mode active|passive]
#                   start servers S1 to SN, a witness, and the detectors and the manager, which
#                   repair the cluster. N is 1 to 9 [default: 3]. Existing servers keep their data,
#                   and always start. In passive mode, only the primary serves clients
#   up [N] --bare   start only the servers; nothing restarts them
#   up [N] --tls    create a secured cluster: all connections use TLS, and clients need a token
#   down [--clean]  stop everything; with --clean, also delete the data
#   status          show the processes, the cluster, and what the manager does next
#   kill NAME [--stay]
#                   kill a process with SIGKILL. The detectors restart a server, unless --stay is
#                   given or the cluster is --bare
#   pause NAME      stop a process with SIGSTOP
#   resume NAME     let a paused process continue
#   start NAME      start a process again. A server without data joins the cluster as a new member
#   wipe NAME       kill a server and delete its data; it stays down until 'start'
#   logs NAME       print a log; on a terminal, follow it
#   demo            start a cluster, kill servers while clients work, and check that nothing is lost
#                   or done twice
#
# Example: scripts/cluster.sh up 3 && scripts/cluster.sh kill S1
#
# NAME is a server (S1 to S9, or the witness W), its detector (LFD1 to LFD9, or LFDW), GFD or RM.
# Ports on 127.0.0.1: server Sn 800n, and 900n for the other servers; W 8000 and 9000; LFDn 820n;
# LFDW 8200; GFD 8101; RM 8102.
#
# Files are in target/cluster, or in QUORATE_DIR: S1/data (data of S1), LFD1/log (log of S1 and its
# detector; with --bare, S1/log) and S1/pid. With --tls, keys/ has the certificate of the cluster's
# authority and the administrator's token.
#
# Environment: QUORATE_BIN names the quorate binary; without it, 'up' and 'demo' build one with
# cargo. The servers get QUORATE_LOG_LEVEL, QUORATE_HEARTBEAT, QUORATE_ELECTION_TIMEOUT,
# QUORATE_DISK_RESERVE, QUORATE_LOG_KEEP, QUORATE_ALLOW_ORIGIN, QUORATE_DETECTOR_HEARTBEAT and
# QUORATE_DETECTOR_TIMEOUT.
# Other settings in the environment have no effect.
#
# Exit codes: 0 done, 1 failed, 2 wrong arguments.
# Needs Linux, bash, coreutils, curl, and cargo to build.
set -euo pipefail
# Only this user may read the servers' data.
umask 077

# shellcheck source=scripts/lib/demo.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/demo.sh"

DIR=$(realpath -m -- "${QUORATE_DIR:-$TARGET/cluster}")
# `quorate` reads the same environment. Removes the variables of this script, and settings such as
# QUORATE_LISTEN, which would give all servers the same address.
export -n QUORATE_DIR QUORATE_BIN 2>/dev/null || true
for variable in $(compgen -e QUORATE_ || true); do
    case $variable in
        QUORATE_LOG_LEVEL | QUORATE_HEARTBEAT | QUORATE_ELECTION_TIMEOUT | QUORATE_DISK_RESERVE | QUORATE_LOG_KEEP) ;;
        QUORATE_DETECTOR_HEARTBEAT | QUORATE_DETECTOR_TIMEOUT | QUORATE_ALLOW_ORIGIN) ;;
        *) unset "$variable" ;;
    esac
done

cmd_up() {
    local count='' bare='' mode='' name TLS=''
    while (($#)); do
        case $1 in
            --bare) bare=yes ;;
            --tls) TLS=yes ;;
            --mode)
                [[ ${2:-} == active || ${2:-} == passive ]] || usage "--mode must be active or passive"
                mode=$2
                shift
                ;;
            [1-9]) [[ -z $count ]] || usage "up takes only one number" && count=$1 ;;
            *) usage "up takes a number of servers (1 to 9), --mode, --tls and --bare, not '$1'" ;;
        esac
        shift
    done
    [[ -z $bare || -z $mode ]] || usage "--mode needs the manager, which --bare does not start; use 'quorate cluster set mode $mode'"
    build_quorate
    if [[ -n $bare ]]; then
        # A running detector would restart servers, and 'down' does not stop the detectors of a
        # --bare cluster.
        for name in $(role_names); do
            is_running "$(pid_file "$name")" && die "this cluster has detectors, and $name is running; run 'down' first, then 'up --bare'"
        done
        rm -f "$DIR/managed"
        bring_up "${count:-0}"
    else
        bring_up_managed "${count:-0}" "$mode"
    fi
    say "${GREEN}Up:${PLAIN} ${NAMES[*]} are voters and ready; the primary is ${BOLD}$(primary)${PLAIN}."
    # The client needs no --servers, because its default addresses are those of S1 to S3.
    local client="${BIN#"$PWD"/} client" here=${0#"$PWD"/} login=()
    ! is_secured || login=("  ${BIN#"$PWD"/} login $(url S1) --ca $DIR/keys/ca.pem --token-file $DIR/keys/admin.token")
    say "" "Next, for example:" "${login[@]}" "  $client add 5" "  $client get" "  $client console" "  $here status" \
        "  $here kill $(primary)" "  $here down"
}

cmd_down() {
    local clean='' files=() name
    case ${1:-} in
        '') ;;
        --clean) clean=yes ;;
        *) usage "down takes only --clean" ;;
    esac
    list_names
    refresh_pids
    for name in $(server_names); do is_running "$(pid_file "$name")" && files+=("$(pid_file "$name")"); done
    # Without their data, the servers need no orderly shutdown.
    if [[ -n $clean ]]; then kill_cluster
    elif is_managed; then stop_managed
    elif ((${#files[@]})); then stop_all 20 "${files[@]}"; fi
    if ((${#files[@]})); then say "Down: stopped ${#files[@]} servers."; else say "No server is running."; fi
    if [[ -n $clean ]]; then
        clean_up
    elif ((${#NAMES[@]})); then
        say "Their data is in $DIR; 'up' starts them again."
    fi
}

# print_process NAME WHERE
print_process() {
    local name=$1 state=down
    if is_paused "$(pid_file "$name")"; then state="paused, process $(own_pid "$(pid_file "$name")")"
    elif is_running "$(pid_file "$name")"; then state="running, process $(own_pid "$(pid_file "$name")")"
    elif [[ $name == [SW]* ]] && ! has_identity "$name"; then state="down, no data"; fi
    printf '%-5s %-24s %-28s %s\n' "$name" "$2" "$state" "$DIR/$name"
}

cmd_status() {
    local name
    (($# == 0)) || usage "status takes no arguments"
    list_names
    ((${#NAMES[@]})) || { say "No cluster in $DIR; '${0##*/} up' creates one." && return; }
    refresh_pids
    for name in $(server_names); do print_process "$name" "$(url "$name")"; done
    for name in $(role_names); do
        case $name in
            GFD) print_process GFD "$(scheme)://$GFD" ;;
            RM) print_process RM "$(scheme)://$RM" ;;
            *) print_process "$name" "$(scheme)://$(lfd_address "$name")" ;;
        esac
    done
    say ""
    any_running || { say "No server is running; '${0##*/} up' starts them again." && return; }
    find_quorate
    as_admin cluster status --servers "$(running_urls)"
    ! is_running "$(pid_file RM)" || { say "" "RM" && as_admin rm explain; }
}

cmd_kill() {
    [[ ${2:-} == --stay ]] || (($# == 1)) || usage "kill takes a name, and --stay"
    list_names
    refresh_pids
    require_running "$1"
    local pid back="'${0##*/} start $1' starts it again"
    if is_managed && [[ $1 == [SW]* ]]; then
        if [[ ${2:-} == --stay ]]; then
            require_detector "$1" "$1 cannot be kept down"
            request_lfd "$1" hold || die "$(lfd_of "$1") does not answer, so $1 cannot be kept down"
        else
            back="the detectors restart it"
            local missing
            missing=$(missing_roles "$(lfd_of "$1")" GFD RM)
            [[ -z $missing ]] || back+=" when $missing runs again ('start', 'resume')"
        fi
    fi
    pid=$(own_pid "$(pid_file "$1")")
    kill_now "$(pid_file "$1")"
    say "Killed $1 (process $pid); $back."
}

cmd_pause() {
    list_names
    refresh_pids
    require_running "$1"
    signal STOP "$(pid_file "$1")" && say "Paused $1; '${0##*/} resume $1' lets it continue."
}

cmd_resume() {
    list_names
    refresh_pids
    require_running "$1"
    signal CONT "$(pid_file "$1")" && say "Resumed $1."
}

cmd_start() {
    require_name "$1"
    list_names
    refresh_pids
    if is_running "$(pid_file "$1")"; then
        local lfd=''
        if is_managed && [[ $1 == [SW]* ]] && is_gone "$(pid_file "$(lfd_of "$1")")"; then
            lfd="; its detector is not: 'start $(lfd_of "$1")'"
        fi
        die "$1 is already running, process $(own_pid "$(pid_file "$1")")$lfd"
    fi
    find_quorate
    if is_managed; then start_managed "$1" && return; fi
    start_server "$1"
    if ! wait_until 5 any_primary; then
        say "Started $1. The cluster has no primary; '${0##*/} status' shows which servers are down."
        return
    fi
    settle "$1"
    say "Started $1; it is a voter and ready."
}

# start_managed NAME: starts a detector, the manager, or a server through its detector.
start_managed() {
    if [[ $1 != [SW]* ]]; then
        start_role "$1"
        say "Started $1."
        return
    fi
    if is_gone "$(pid_file "$(lfd_of "$1")")"; then
        start_lfd "$1"
    else
        require_detector "$1" "$1 cannot be launched"
        require_server_ports "$1"
        make_token "$1"
    fi
    wait_until 5 request_lfd "$1" launch || die "$(lfd_of "$1") does not answer; see its log $DIR/$(lfd_of "$1")/log"
    if ! wait_until 5 any_primary; then
        say "Started $1. The cluster has no primary; '${0##*/} status' shows which servers are down."
        return
    fi
    local missing
    missing=$(missing_roles GFD RM)
    if [[ -n $missing ]]; then
        wait_ready "$1"
        say "Started $1; it is ready. The cluster is not repaired until $missing runs again ('start', 'resume')."
        return
    fi
    wait_back "$1"
    say "Started $1; it is ready, and no repair is left to do."
}

# known_voters: prints the voters, also during an election. If no server knows them, prints all
# servers except the witness.
known_voters() {
    local name
    cluster_field voters && return
    for name in "${NAMES[@]}"; do
        is_paused "$(pid_file "$name")" && continue
        http_get "$(url "$name")/v1/cluster" | json_field voters | grep S && return
    done
    printf '%s\n' "${NAMES[@]}" | grep S
}

# check_copies NAME: fails if fewer than a majority of the voters would have data after NAME was
# wiped. Then no server could join any more.
check_copies() {
    local voters voter kept=()
    mapfile -t voters < <(known_voters | grep -oE 'S[1-9]|W')
    [[ " ${voters[*]} " == *" $1 "* ]] || return 0
    for voter in "${voters[@]}"; do
        if [[ $voter != "$1" ]] && has_identity "$voter"; then kept+=("$voter"); fi
    done
    ((${#kept[@]} * 2 > ${#voters[@]})) ||
        die "nothing was deleted: the voters are ${voters[*]}, and without $1 only ${kept[*]:-none} would have data, which is not a majority." \
            "'start' the wiped servers first, and wait until 'status' shows them as voters; 'down --clean' deletes the whole cluster"
}

cmd_wipe() {
    require_name "$1"
    [[ $1 == [SW]* ]] || usage "wipe takes the name of a server; $1 has no data"
    list_names
    refresh_pids
    check_copies "$1"
    if is_managed && ! is_gone "$(pid_file "$(lfd_of "$1")")"; then
        require_detector "$1" "it would launch $1 again"
        request_lfd "$1" hold || die "$(lfd_of "$1") does not answer: it would launch $1 again"
    fi
    # The detector may have just launched the server.
    end_users "$1"
    rm -rf "${DIR:?}/$1/data"
    say "Wiped $1; after '${0##*/} start $1', it joins the cluster as a new member."
    ! any_running || wait_until 3 any_primary || warn "Without $1, the other servers have no majority, and $1 cannot join until they have one." \
        "'${0##*/} status' shows which servers are down. If a majority has lost its data, delete the cluster: 'down --clean'"
}

cmd_logs() {
    require_name "$1"
    local log=$DIR/$1/log
    # A server writes to the log of its detector.
    if is_managed && [[ $1 == [SW]* ]]; then log=$DIR/$(lfd_of "$1")/log; fi
    [[ -f $log ]] || die "there is no log of $1 in $DIR"
    if [[ -t 1 ]]; then tail -n 100 -F "$log"; else cat "$log"; fi
}

# one_name COMMAND NAME: fails unless COMMAND has exactly one NAME.
one_name() { (($# == 2)) || usage "$1 takes one name, for example '$1 S1'"; }

help() { sed -n '2,/^set -/{/^set -/d;s/^# \{0,1\}//;p}' "${BASH_SOURCE[0]}"; }

main() {
    local command=${1:-}
    shift || true
    [[ -r /proc/self/stat ]] || die "this script needs Linux (/proc)"
    case $command in
        up | down | status) "cmd_$command" "$@" ;;
        kill) (($#)) || usage "kill takes a name" && cmd_kill "$@" ;;
        pause | resume | start | wipe | logs) one_name "$command" "$@" && "cmd_$command" "$@" ;;
        demo) demo "$@" ;;
        help | --help | -h) help ;;
        '') help >&2 && exit 2 ;;
        *) usage "unknown command '$command'" ;;
    esac
}

main "$@"
