#!/usr/bin/env bash
# Measures the CPU time of an idle cluster: idle.sh [SECONDS]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak idle "$@"
