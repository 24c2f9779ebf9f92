#!/usr/bin/env bash
# Measures how long a client waits when the primary is killed, or its machine freezes: failover.sh [ROUNDS]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak failover "$@"
