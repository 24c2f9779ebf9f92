#!/usr/bin/env bash
# Tests that power cuts lose no data: power-cuts.sh [CUTS]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
soak=$(example soak) && exec "$soak" power-cuts "$@"
