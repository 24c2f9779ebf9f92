#!/usr/bin/env bash
# Kills servers and a client of the chat, in four tests on a cluster of five servers:
#
#   1. Three clients talk. The primary is killed, then another server.
#   2. One client talks. A new client joins after each of two kills.
#   3. A follower is killed, then the primary.
#   4. A client is killed, more messages are sent, and the primary is killed. The client logs in
#      again at once, and gets them all.
#
# After each step, every client must show each message once, and all in the same order.
#
# Exit codes: 0 passed, 1 failed. Needs curl.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

export XDG_STATE_HOME=$PWD/state QUORATE_SERVERS=$QUORATE_SERVERS,$HOST:8004,$HOST:8005

# The accounts of the current test, oldest first, and the numbers of the servers that it has killed.
ACCOUNTS=() KILLED=()

# log_in NAME: starts a client that reads the pipe NAME.in, and prints the messages to NAME.out. Its
# session outlasts the script, so test 4 cannot pass by waiting until the session expires.
log_in() {
    [[ -p $1.in ]] || { mkfifo "$1.in" && touch "$1.due" && ACCOUNTS+=("$1"); }
    : >"$1.log"
    launch "$1.pid" "$1.log" bash -c "exec quorate chat --name $1 --session-ttl 1h <>$1.in >>$1.out"
    soon has_started "$1"
    is_running "$1.pid" || die "$1 cannot log in: $(<"$1.log")"
    ok "$(sed -n 's/\. \/help.*//p' "$1.log")"
}
has_started() { grep -q '/help lists' "$1.log" || is_gone "$1.pid"; }

# types NAME LINE: sends a line to a client. Unlike `>`, `<>` does not block if the client is dead.
types() { say "$2" 1<>"$1.in"; }

# shown NAME: prints the messages that NAME has shown. A client may repeat one after a crash, and
# marks it.
shown() { awk '!(sub(/  \(repeated\)$/, "") && $0 == last) { print } { last = $0 }' "$1.out"; }
count_due() { wc -l <"$1.due"; }
has_shown_enough() { (($(shown "$1" | wc -l) >= $(count_due "$1"))); }

# check NAME: checks that NAME shows the messages since its first login, each once, and with the same
# numbers and in the same order as the oldest account.
check() {
    wait_until 30 has_shown_enough "$1" || die "$1 shows $(shown "$1" | wc -l) of $(count_due "$1") messages"
    diff <(sort "$1.due") <(shown "$1" | cut -d' ' -f2- | sort) >&2 || die "$1 shows other messages than were sent"
    diff <(shown "${ACCOUNTS[0]}" | tail -n "$(count_due "$1")") <(shown "$1") >&2 ||
        die "$1 shows the messages in another order than ${ACCOUNTS[0]}"
}

# talk TEXT: each running client sends three messages. Then checks what they show.
talk() {
    local name reader n running=() report=''
    for name in "${ACCOUNTS[@]}"; do [[ ! -f $name.pid ]] || running+=("$name"); done
    for n in 1 2 3; do
        for name in "${running[@]}"; do
            types "$name" "$1, $n"
            for reader in "${ACCOUNTS[@]}"; do say "$name: $1, $n" >>"$reader.due"; done
        done
    done
    for name in "${running[@]}"; do
        check "$name"
        report+=", $name $(count_due "$name")"
    done
    ok "$1: each message once and in one order; shown so far:${report#,}"
}

# kill_server N ROLE
kill_server() {
    kill_now "S$1.pid"
    KILLED+=("$1")
    ok "killed $2, S$1"
}
kill_primary() { kill_server "$(leader)" 'the primary'; }
kill_follower() {
    local n primary
    primary=$(leader)
    for n in 1 2 3 4 5; do [[ $n == "$primary" || ! -f S$n.pid ]] || break; done
    kill_server "$n" 'a follower'
}

# Logs the clients out, starts the killed servers again, and compares the replicas.
end_test() {
    local name n
    for name in "${ACCOUNTS[@]}"; do types "$name" /logout; done
    for n in "${KILLED[@]}"; do serve "$n"; done
    for name in "${ACCOUNTS[@]}"; do soon is_gone "$name.pid" && check "$name"; done
    for n in "${KILLED[@]}"; do until_ready "$n"; done
    soon same_state 1 2 3 4 5
    ok "the killed servers are back, and all five replicas have the same state"
    ACCOUNTS=() KILLED=()
}

step "Start five servers, so that two can fail"
new_cluster 5
ok "all are voters; the primary is S$(leader)"

step "1. Three clients; kill the primary, then another server"
for name in ada bob cleo; do log_in "$name"; done
talk 'with five servers'
kill_primary
talk 'with four servers'
kill_follower
talk 'with three servers'
end_test

step "2. One client; a new client joins after each of two kills"
log_in dora
talk 'alone'
for name in emil fay; do
    kill_primary
    log_in "$name"
    talk "with $name"
done
end_test

step "3. Kill a follower, then the primary"
for name in gus hana; do log_in "$name"; done
talk 'with five servers'
kill_follower
talk 'with four servers'
kill_primary
talk 'with three servers'
end_test

step "4. Kill a client, send more messages, kill the primary; the client logs in and gets them all"
for name in ivo jan; do log_in "$name"; done
talk 'together'
kill_now jan.pid
ok "killed the client of jan"
talk 'without jan'
kill_primary
log_in jan
check jan
ok "jan shows all $(count_due jan) messages, also those that were sent after the kill"
talk 'together again'
end_test
