#!/usr/bin/env bash
# Tests that adds count once through failures: clients.sh [CLIENT…]
#
# For each client (rust, python, python-asyncio, typescript; by default all), 8 processes make 20,000
# adds to one counter, while the primary is killed five times and paused five times. Every add must
# be acknowledged with a value of its own, and the counter must end at 20,000.
#
# QUORATE_TEST_ROUNDS (10) sets the number of faults; each adds 2,000 adds. QUORATE_BIN sets the
# server, by default the debug build. Needs python3 with httptools, and node after
# `npm ci --prefix sdk/typescript && npm run build --prefix sdk/typescript`.
#
# Exit code 0: all clients passed.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"

(($#)) || set -- rust python python-asyncio typescript
export QUORATE_TEST_PROCESSES=${QUORATE_TEST_PROCESSES:-8} QUORATE_TEST_ROUNDS=${QUORATE_TEST_ROUNDS:-10}

example driver >/dev/null
for client; do
    QUORATE_TEST_CLIENTS=$client integration_test quick --ignored clients::soak::
done
