#!/usr/bin/env bash
# Measures servers with a large table, beside Redis: large-tables.sh keys|counters [COUNT]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak large-tables "$@"
