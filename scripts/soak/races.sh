#!/usr/bin/env bash
# Looks for races: repeats tests on a machine that is kept busy, and counts the failures of each.
#
# Usage: scripts/soak/races.sh ROUNDS [ARGUMENTS OF cargo test]
# Example: scripts/soak/races.sh 20 --test cluster changes::
#
# Keeps the output of each round in target/races/. Exit code 0: no test failed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

[[ ${1:-} =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 ROUNDS [ARGUMENTS OF cargo test]" >&2 && exit 2; }
rounds=$1
shift
cargo test --workspace --locked --quiet --no-run "$@"

logs=${CARGO_TARGET_DIR:-target}/races
rm -rf "$logs"
mkdir -p "$logs"

# One busy process for each core makes the scheduler interrupt the tests at unusual places.
busy=()
trap 'kill "${busy[@]}"' EXIT
for ((core = 0; core < $(nproc); core++)); do
    while true; do :; done &
    busy+=($!)
done

export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) * 6))}
failed=0
for ((round = 1; round <= rounds; round++)); do
    cargo test --workspace --locked --no-fail-fast "$@" >"$logs/$round.log" 2>&1 || failed=$((failed + 1))
    echo "$failed of $round rounds failed, after $SECONDS s"
done
sed -n 's/^test \(.*\) \.\.\. FAILED$/\1/p' "$logs"/*.log | sort | uniq -c | sort -rn
((failed == 0))
