#!/usr/bin/env bash
# Tests that no failed file operation loses data: io-errors.sh [CASES of each kind; default: all]
#
# Fails each file operation of a flush, a snapshot, an install, a conversion, a compaction, a start
# and a stop in turn (storage/tests/it/io_errors/). Records the run in target/soak/io-errors.log.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"

record=$TARGET/soak/io-errors.log
mkdir -p "$TARGET/soak"
QUORATE_IO_ERRORS=${1:-all} cargo_test --test storage -- io_errors::in_ --show-output | tee "$record"
awk '/ injected errors in / { errors += $2; cases += $6 }
    END { print errors " injected errors in " cases " cases, nothing lost" }' "$record"
