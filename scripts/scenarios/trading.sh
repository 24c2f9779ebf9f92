#!/usr/bin/env bash
# Shows that the exchange loses and repeats no order while its servers die. Ada trades through the
# front end and its cache, and Bob directly with the cluster. Each server is killed in turn, while it
# is the leader. At the end, each trader's log must equal the cluster's, and the cache must be current.
#
# Exit codes: 0 passed, 1 failed. Needs curl.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

FRONT=http://$HOST:8300
TRADERS=(ada bob)

front() { curl -fsS --max-time 60 "$FRONT/$1"; }
leader_is() { [[ $(front leader | json_field leader) == "$1" ]]; }
make_leader() { leader_is "$1" || { quorate cluster transfer "$1" && leader_is "$1"; }; }

# start_trader ACCOUNT FLAG…
start_trader() {
    : >"$1.jsonl"
    quorate exchange trade --seconds 600 --quiet --account "$1" --log "$1.jsonl" "${@:2}" >"$1.log" 2>&1 &
    BACKGROUND+=($!)
}
orders_of() { grep -c '"event":"done"' "$1.jsonl" || true; }
have_ordered() { (($(orders_of ada) >= $1 && $(orders_of bob) >= $2)); }

# trading_continues WHAT: waits until each trader has placed 20 more orders.
trading_continues() {
    soon have_ordered $(($(orders_of ada) + 20)) $(($(orders_of bob) + 20))
    ok "$1; orders so far: Ada $(orders_of ada), Bob $(orders_of bob)"
}

# Prints all orders of the cluster, as `NUMBER SIDE QUANTITY STOCK`.
all_orders() {
    local since=0 page
    while [[ $since != null ]]; do
        page=$(front "orders?since=$since&limit=1000") || return
        tr '{' '\n' <<<"$page" | sed -nE 's/^"number":([0-9]+),"stock":"(\w+)","side":"(\w+)","quantity":([0-9]+),.*/\1 \3 \4 \2/p'
        since=$(json_field next <<<"$page") || return
    done
}

step "1. Start three servers, the front end and two traders"
new_cluster 3
launch front.pid front.log quorate exchange front --listen "$HOST:8300"
soon front healthz
start_trader ada --front "$FRONT"
start_trader bob --cache off
trading_continues "both trade"

for n in 1 2 3; do
    step "$((n + 1)). Make S$n the leader, and kill it"
    soon make_leader "S$n"
    kill_now "S$n.pid"
    next=$(front leader | json_field leader) || die "the front end names no leader"
    [[ $next != "S$n" ]] || die "the front end still names S$n as the leader"
    trading_continues "the front end names the new leader, $next"
    serve "$n"
    until_ready "$n"
    ok "S$n is back"
done

step "5. Stop the traders, and compare their log files with the cluster's log"
kill -s INT "${BACKGROUND[@]}"
for pid in "${BACKGROUND[@]}"; do wait "$pid" || die "a trader failed, or found differences"; done
BACKGROUND=()
for trader in "${TRADERS[@]}"; do
    result=$(quorate exchange compare "$trader.jsonl" --quiet) || die "the logs differ: $result"
    ok "$result"
done
all_orders >orders || die "cannot read the orders"
(($(wc -l <orders) >= $(orders_of ada) + $(orders_of bob))) || die "the cluster lists too few orders"
awk '$1 != NR - 1 { exit 1 }' orders || die "the numbers of the orders have a gap"
ok "the $(wc -l <orders) orders are numbered without a gap"

step "6. Check the cache and the replicas"
for stock in BoarCo FishCo GameStart MenhirCo; do
    sums=$(awk -v stock="$stock" '$4 == stock { volume += $3; sold += $2 == "sell" ? $3 : -$3 }
        END { printf "\"quantity\":%d,\"volume\":%d,", 100 + sold, volume }' orders)
    prints "$sums" quorate exchange lookup "$stock" --json || die "the orders of $stock do not add up"
    soon prints "$sums" front "stocks/$stock"
    soon prints "\"name\":\"$stock\"" front cache
done
cache=$(front cache)
hits=$(json_field hits <<<"$cache") pushes=$(json_field pushes <<<"$cache")
((hits > 0 && pushes > 0)) || die "the cache was not used: $cache"
ok "each stock equals the sum of its orders, also in the cache ($hits hits, $pushes updates)"
soon same_state 1 2 3
ok "all three replicas have the same state"
