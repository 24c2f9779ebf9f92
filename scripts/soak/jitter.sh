#!/usr/bin/env bash
# Tests that short stalls cause no membership change: jitter.sh [MINUTES]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak jitter "$@"
