#!/usr/bin/env bash
# Tests the chat under load: chat.sh [CLIENTSxMESSAGES]
#
# 100 clients send 1,000 messages each [default: 100x1000], while the primary is repeatedly killed
# and restarted. Checks that each client shows every message once and in the same order, and that
# all replicas are equal at the end. Takes several minutes. Needs cargo. Exit code 0: passed.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"

if [[ -n ${QUORATE_TEST_QUICK:-} ]]; then profile=quick; else profile=release; fi
QUORATE_CROWD=${1:-100x1000} integration_test "$profile" chat::a_crowd
