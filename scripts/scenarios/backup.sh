#!/usr/bin/env bash
# Takes backups while it kills the primary, and restores each. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario backup "$@"
