#!/usr/bin/env bash
# Tests that power cuts lose no data: power-cuts.sh [CUTS]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
# A mount namespace that another program creates must not copy the test's disk, and keep it alive after a cut.
soak=$(example soak) && exec unshare --mount "$soak" power-cuts "$@"
