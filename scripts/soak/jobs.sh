#!/usr/bin/env bash
# Measures the job queues: jobs.sh [ROUNDS]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak jobs "$@"
