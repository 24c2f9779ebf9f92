#!/usr/bin/env bash
# Tests and measures archives, epochs, exports and imports:
# history.sh day | epochs [STORE…] | moments|costs|transfer [COUNT]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak history "$@"
