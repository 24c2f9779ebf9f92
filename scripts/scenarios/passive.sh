#!/usr/bin/env bash
# Kills the primary and the backups of a cluster in passive mode. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario passive "$@"
