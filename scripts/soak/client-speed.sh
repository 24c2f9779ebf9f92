#!/usr/bin/env bash
# Measures the adds per second of each client with 64 calls in flight: client-speed.sh [ROUNDS [ADDS]]
#
# In each of 5 rounds [default], the clients take turns on one cluster of three servers. A turn is a
# new process that makes 5,000 adds to warm up, and then 30,000 [default] that count. The Rust client
# runs in `quorate bench --one-client`, for 2 s. The script prints the median of each client, and the
# range of its rounds.
#
# Needs python3 with httpx, and node after `npm ci --prefix sdk/typescript && npm run build --prefix
# sdk/typescript`. The servers listen on the ports after BASE_PORT (24000).
#
# Exit codes: 0 each median reaches 10,000 adds a second, 1 failed.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/lib/process.sh
source scripts/lib/process.sh

ROUNDS=${1:-5} ADDS=${2:-30000} IN_FLIGHT=64 GOAL=10000 BASE_PORT=${BASE_PORT:-24000}
CLIENTS=(rust python python-asyncio typescript)
DRIVERS=tests/it/clients/drivers
URL=http://127.0.0.1:$((BASE_PORT + 1))

clean_up() {
    local status=$?
    trap - EXIT INT TERM
    "$BIN" dev down --clean >/dev/null || status=1
    rm -rf "$DIR"
    exit "$status"
}

# drive COMMAND…: prints the adds per second of a driver.
drive() {
    local settings reply seconds
    settings='{"servers":["'$URL'"],"name":"speed","timeout_ms":5000,"session_ttl_ms":60000}'
    reply=$(printf '{"op":"adds","count":%d,"in_flight":%d}\n' 5000 "$IN_FLIGHT" "$ADDS" "$IN_FLIGHT" |
        "$@" "$settings" | tail -n 1) || die "$* failed"
    seconds=$(json_field seconds <<<"$reply") || die "$* failed: $reply"
    awk -v adds="$ADDS" -v seconds="$seconds" 'BEGIN { print adds / seconds }'
}

measure() {
    case $1 in
    rust)
        "$BIN" bench --servers "$URL" --one-client --clients "$IN_FLIGHT" --keys 1 --secs 2 --json |
            json_field ops_per_sec
        ;;
    python) drive python3 "$DRIVERS/driver.py" ;;
    python-asyncio) drive python3 "$DRIVERS/driver_asyncio.py" ;;
    typescript) drive node "$DRIVERS/driver.js" ;;
    esac
}

build_quorate
mkdir -p "$TARGET"
DIR=$(mktemp -d -p "$TARGET" client-speed.XXXXXX)
# The clients must not use a saved login.
export QUORATE_DIR=$DIR/cluster XDG_CONFIG_HOME=$DIR/config PYTHONPATH=$ROOT/sdk/python/src${PYTHONPATH:+:$PYTHONPATH}
trap clean_up EXIT
trap 'exit 130' INT TERM
"$BIN" dev up 3 --bare --base-port "$BASE_PORT" >/dev/null

for ((round = 1; round <= ROUNDS; round++)); do
    for client in "${CLIENTS[@]}"; do measure "$client" >>"$DIR/$client"; done
done

slow=()
for client in "${CLIENTS[@]}"; do
    sort -n "$DIR/$client" | awk -v client="$client" -v goal="$GOAL" '
        { rates[NR] = $1 }
        END {
            median = rates[int((NR + 1) / 2)]
            printf "%-15s %7d adds a second (%d to %d)\n", client, median, rates[1], rates[NR]
            exit median < goal
        }' || slow+=("$client")
done
((${#slow[@]} == 0)) || die "below $GOAL adds a second: ${slow[*]}"
