#!/usr/bin/env bash
# Kills the primary and the backups of a cluster in passive mode. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario passive "$@"
