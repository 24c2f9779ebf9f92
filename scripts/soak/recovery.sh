#!/usr/bin/env bash
# Measures how three servers recover: recovery.sh [failover [N] | restart | saturation [SECS]]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak recovery "$@"
