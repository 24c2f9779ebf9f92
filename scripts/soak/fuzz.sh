#!/usr/bin/env bash
# Fuzzes Quorate's own parsers with libFuzzer, one after the other.
#
# Usage: scripts/soak/fuzz.sh [SECONDS [TARGET...]]      default: 600 seconds for each target
#
# Needs cargo and a C++ compiler. Keeps each target's corpus, log and findings in target/soak/fuzz/TARGET/.
# To repeat a finding there, run: FUZZ_TARGET=TARGET ../quorate-fuzz FILE. Exit code 0: nothing was found.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

seconds=${1:-600}
[[ $seconds =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 [SECONDS [TARGET...]]" >&2 && exit 2; }
targets=("${@:2}")
((${#targets[@]})) || targets=(archive backup deltas frames import log redis snapshot text)
work=$(realpath -m "${CARGO_TARGET_DIR:-target}")/soak/fuzz

flags=(--cfg fuzzing -Cpasses=sancov-module)
for option in level=4 inline-8bit-counters pc-table trace-compares; do
    flags+=("-Cllvm-args=-sanitizer-coverage-$option")
done
# With --target, the flags do not apply to build scripts.
host=$(rustc --print host-tuple)
cp Cargo.lock tests/fuzz/
RUSTFLAGS=${flags[*]} cargo build --manifest-path tests/fuzz/Cargo.toml --target "$host" --target-dir "$work/build"
ln -f "$work/build/$host/debug/quorate-fuzz" "$work/"

failed=0
for target in "${targets[@]}"; do
    mkdir -p "$work/$target/corpus"
    cd "$work/$target"
    if FUZZ_TARGET=$target ../quorate-fuzz corpus -max_total_time="$seconds" -timeout=10 >log 2>&1; then
        echo "$target: $(grep DONE log)"
    else
        echo "$target: FAILED; see $PWD/log"
        failed=1
    fi
done
exit "$failed"
