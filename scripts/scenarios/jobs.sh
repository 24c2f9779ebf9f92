#!/usr/bin/env bash
# Kills a worker and the primary in each phase of a resize of the ring. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario jobs "$@"
