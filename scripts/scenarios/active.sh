#!/usr/bin/env bash
# Kills servers of a cluster in active mode. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario active "$@"
