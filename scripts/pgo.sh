#!/usr/bin/env bash
# Builds the binary of a release with profile-guided optimisation. scripts/release.sh calls it.
#
# Usage: scripts/pgo.sh OUTPUT
#
# It builds an instrumented binary, runs a load on two temporary clusters, and builds again with the
# recorded profile. The clusters use the ports 23379 to 26003 of 127.0.0.1.
#
# The binary runs with glibc 2.17.
#
# Needs cargo, micromamba, redis-benchmark, and llvm-profdata with the LLVM version of rustc
# (`rustup component add llvm-tools`). Exit code 0: OUTPUT was written.
set -euo pipefail

fail() { echo "pgo.sh: $*" >&2 && exit 1; }
# llvm_version: prints the major version of LLVM that its input names.
llvm_version() { sed -n 's/.*LLVM version:\? \([0-9]*\).*/\1/p'; }

(($# == 1)) || { echo "usage: scripts/pgo.sh OUTPUT" >&2 && exit 2; }
output=$(realpath -m "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/lib/glibc.sh

host=$(rustc --print host-tuple)
PATH=$(rustc --print sysroot)/lib/rustlib/$host/bin:$PATH
command -v llvm-profdata >/dev/null || fail "llvm-profdata is missing; run: rustup component add llvm-tools"
# A distribution's llvm-profdata is often too old to read the profile.
needed=$(rustc -vV | llvm_version)
found=$(llvm-profdata merge --version | llvm_version)
[[ $found == "$needed" ]] ||
    fail "$(command -v llvm-profdata) is from LLVM $found, but rustc has LLVM $needed; run: rustup component add llvm-tools"
command -v redis-benchmark >/dev/null || fail "redis-benchmark is missing; Debian has it in redis-tools"

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
binary=$target/$host/dist/quorate
profiles=$target/pgo
# Keeps the caller's own cluster and login out of reach of the load.
unset "${!QUORATE_@}"
export QUORATE_DIR=$profiles/cluster XDG_CONFIG_HOME=$profiles/config
base_port=25000 redis_port=23379

# build FLAG: with --target, the flag does not reach build scripts and macros.
build() {
    RUSTFLAGS="${RUSTFLAGS:+$RUSTFLAGS }$1" cargo build --locked --profile dist --target "$host" --bin quorate
}
# bench SECONDS FLAG...
bench() { "$binary" bench --servers "$scheme://127.0.0.1:$((base_port + 1))" --warmup 0 --secs "$@" >/dev/null; }
redis() { redis-benchmark -p "$redis_port" -r 1000 -q "$@" >/dev/null; }
# A server writes its profile when it exits, and `down --clean` alone would kill it.
stop() { "$binary" dev down >/dev/null && "$binary" dev down --clean >/dev/null; }

# The compiler optimises code that the load does not reach for size. So the load covers each port and
# each kind of request.
train() {
    local scheme=http keys=$QUORATE_DIR/keys
    "$binary" dev up --bare --base-port "$base_port" --redis >/dev/null
    bench 6 --clients 1
    bench 2 --clients 256
    bench 2 --watches 100 --waiters 100 --own-leases
    bench 2 --clients 256 --connections 4
    bench 2 --clients 256 --one-client
    for op in add get set order say lock transaction; do bench 2 --op "$op"; done
    redis -n 5000 -c 1 -t incr
    redis -n 40000 -t incr,set,get
    redis -n 300000 -P 16 -t incr
    redis -n 10000 eval 'return redis.call("incr", KEYS[1])' 1 key
    bench 6 --clients 4 --batch 1000 --keys 1000000
    stop

    scheme=https
    "$binary" dev up --bare --base-port "$base_port" --tls >/dev/null
    for op in add get; do bench 2 --op "$op" --ca "$keys/ca.pem" --token-file "$keys/admin.token"; done
    stop
}

use_old_glibc "$target/tools/glibc"
rm -rf "$profiles"
build "-Cprofile-generate=$profiles/raw"
trap '"$binary" dev down --clean >/dev/null 2>&1 || true' EXIT
train
trap - EXIT
llvm-profdata merge --output "$profiles/merged.profdata" "$profiles/raw"
llvm-profdata show --function openraft --value-cutoff 10000 "$profiles/merged.profdata" | grep openraft >/dev/null ||
    fail "the servers have written no profile"
build "-Cprofile-use=$profiles/merged.profdata"
with_old_glibc "$target/tools/glibc" "$binary" --version >/dev/null || fail "the binary does not run with glibc $OLDEST_GLIBC"
install -D "$binary" "$output"
