#!/usr/bin/env bash
# Takes backups while it kills the primary, and restores each. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario backup "$@"
