#!/usr/bin/env bash
# Measures the CPU time of idle nodes, beside etcd: idle.sh [SECONDS]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak idle "$@"
