#!/usr/bin/env bash
# Tests that power cuts lose no data: power-cuts.sh [CUTS]
#
# Simulates 300 power cuts [default] of a server's disk, and records the run in
# target/soak/power-cuts.md. If the script is interrupted, it continues at the same place when it is
# started again at the same commit. Needs root and loop devices.
set -euo pipefail

cd "$(dirname "$0")/../.."
total=${1:-300}
batch=50
commit=$(git rev-parse --short=12 HEAD)
if ! git diff --quiet HEAD -- storage Cargo.toml Cargo.lock; then
    commit="$commit+changes"
fi
record=target/soak/power-cuts.md
progress=target/soak/power-cuts-$commit.log
mkdir -p target/soak

if [ "$(id -u)" -ne 0 ]; then
    echo "power-cuts.sh must run as root, because it mounts a file system" >&2
    exit 2
fi

command="QUORATE_CUTS=$batch cargo test --workspace --test storage -- --ignored power_cut::root:: --nocapture"
cargo test --workspace --test storage --no-run
touch "$progress"

# cuts_done: prints the number of cuts in the batches that passed. Each left a line "power cuts: N,
# …".
cuts_done() {
    awk '/^power cuts: / { gsub(",", "", $3); sum += $3 } END { print sum + 0 }' "$progress"
}

while [ "$(cuts_done)" -lt "$total" ]; do
    echo "power cuts at commit $commit: $(cuts_done) of $total"
    log=target/soak/power-cuts-batch.log
    if ! QUORATE_CUTS=$batch cargo test --workspace --test storage -- --ignored power_cut::root:: --nocapture >"$log" 2>&1; then
        tail -n 40 "$log" >&2
        echo "a batch failed; see $log, and the disk image in target/tmp/power-cut-failed" >&2
        exit 1
    fi
    if ! grep '^power cuts: ' "$log" >>"$progress"; then
        echo "the output of the batch has no line 'power cuts: …'; see $log" >&2
        exit 2
    fi
done

if [ ! -f "$record" ]; then
    cat >"$record" <<'HEAD'
# Power cuts: recorded runs

Each run cuts the power of a storage node (`storage/tests/it/power_cut/`: ext4 in a loop-mounted file, `FS_IOC_SHUTDOWN`)
again and again, in the middle of appends, votes, truncations by a new leader, purges, flushes, snapshot installs, and of
recovery itself. After each cut the node must open unaided, with everything that it had acknowledged. The rig models the
page cache and the journal, not a drive's own cache.

HEAD
fi
{
    echo "## $(date -u +%Y-%m-%d): $(cuts_done) cuts, nothing lost"
    echo
    echo "- commit: \`$commit\`"
    echo "- command: \`scripts/soak/power-cuts.sh $total\`, in batches of \`$command\`"
    echo "- date: $(date -u +%Y-%m-%dT%H:%M:%SZ)"
    echo "- machine: $(nproc) x $(awk -F': ' '/model name/ { print $2; exit }' /proc/cpuinfo), Linux $(uname -r)"
    echo
    echo '```'
    cat "$progress"
    echo '```'
    echo
} >>"$record"
echo "recorded in $record"
