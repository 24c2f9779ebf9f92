#!/usr/bin/env bash
# Recovers a cluster that has lost two of three servers. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario recovery "$@"
