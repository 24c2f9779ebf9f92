#!/usr/bin/env bash
# Cross-compiles the binary for Linux on 64-bit Arm. scripts/release.sh calls it.
#
# Usage: scripts/arm.sh OUTPUT
#
# The binary runs with glibc 2.17, and with pages of up to 64 KiB. It has no profile-guided optimisation.
#
# Needs micromamba, Debian's gcc-aarch64-linux-gnu and libc6-dev-arm64-cross, and
# `rustup target add aarch64-unknown-linux-gnu`. Exit code 0: OUTPUT was written.
set -euo pipefail

fail() { echo "arm.sh: $*" >&2 && exit 1; }

(($# == 1)) || { echo "usage: scripts/arm.sh OUTPUT" >&2 && exit 2; }
output=$(realpath -m "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/lib/glibc.sh
can_build_for_arm || fail "it needs gcc-aarch64-linux-gnu, and: rustup target add $ARM_TARGET"

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
use_old_glibc "$target/tools/glibc-arm64" aarch64
# jemalloc aborts if the kernel's pages are larger than it was built for, as on a Raspberry Pi 5.
export AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16
cargo build --locked --profile dist --target "$ARM_TARGET" --bin quorate
binary=$target/$ARM_TARGET/dist/quorate
[[ $(needed_glibc "$binary") == "$OLDEST_GLIBC" ]] || fail "the binary needs glibc $(needed_glibc "$binary")"
install -D "$binary" "$output"
