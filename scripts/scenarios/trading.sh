#!/usr/bin/env bash
# Kills each server while traders use the exchange. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario trading "$@"
