#!/usr/bin/env bash
# Lets the --http-cert of a server expire. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario certificate "$@"
