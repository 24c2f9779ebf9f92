#!/usr/bin/env bash
# Measures the CPU time and the memory of idle nodes, beside etcd: idle.sh [SECONDS]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak idle "$@"
