#!/usr/bin/env bash
# Measures the job queues: jobs.sh [ROUNDS]
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak jobs "$@"
