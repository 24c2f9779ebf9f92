#!/usr/bin/env bash
# Runs a server for Arm under qemu-user beside two native ones: arm.sh [ARM_BINARY]
# By default, it builds that binary with scripts/arm.sh.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
binary=${1:-$TARGET/arm64/quorate}
(($#)) || "$ROOT/scripts/arm.sh" "$binary" || exit
harness quick scenario arm "$binary"
