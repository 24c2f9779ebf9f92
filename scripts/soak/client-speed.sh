#!/usr/bin/env bash
# Measures the adds per second of each client with 64 calls in flight: client-speed.sh [ROUNDS [ADDS]]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak client-speed "$@"
