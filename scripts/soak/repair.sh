#!/usr/bin/env bash
# Measures how fast the cluster detects and repairs a failure: repair.sh [ROUNDS [kill|pause]]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak repair "$@"
