# shellcheck shell=bash
# Asks the detectors and the manager of the cluster in DIR. Sourced by other scripts, after
# servers.sh.

# shellcheck disable=SC2034 # the scripts that source this one use it
GFD=127.0.0.1:8101
RM=127.0.0.1:8102

lfd_of() { say "LFD${1#S}"; }

# Prints the names of the detectors and the manager.
role_names() {
    local name
    for name in GFD RM LFD{1..9} LFDW; do [[ ! -d $DIR/$name ]] || say "$name"; done
}

# Prints the names of the servers, including the witness.
server_names() { say "${NAMES[@]}" W; }

# request_lfd SERVER REQUEST: sends a request (launch, stop or hold) to the server's local detector.
request_lfd() { curl -fsS --noproxy '*' --max-time 5 -X POST "http://127.0.0.1:$(port 8200 "$1")/v1/$2" &>/dev/null; }

# Succeeds if the manager has no repair to do. Servers that are kept down may still be missing.
repaired() { [[ $(http_get "http://$RM/v1/rm" | json_field repaired) == true ]]; }

# Succeeds if no repair is left to do, and the cluster has its full redundancy.
settled() { [[ $(http_get "http://$RM/v1/rm" | json_field settled) == true ]]; }

# voters_are NAME…: succeeds if exactly these servers vote, and no repair is left to do.
voters_are() {
    local name list=''
    for name; do list+=${list:+,}\"$name\"; done
    [[ $(cluster_field voters | tr ',' '\n' | sort | paste -sd,) == "$list" ]] && repaired
}

# wait_back NAME: waits until a restarted server is ready and votes, and no repair is left to do.
wait_back() {
    settle "$1"
    wait_until 60 repaired || die "the manager has not finished its repairs after 60 s: $("$BIN" rm explain)"
    refresh_pids
}
