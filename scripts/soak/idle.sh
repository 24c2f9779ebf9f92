#!/usr/bin/env bash
# Measures the CPU time of an idle cluster: idle.sh [SECONDS]
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak idle "$@"
