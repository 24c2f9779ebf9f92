#!/usr/bin/env bash
# Tests that many waiters of one client keep their leases in a failover. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak waiters "$@"
