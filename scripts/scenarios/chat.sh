#!/usr/bin/env bash
# Kills servers and a client of the chat. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario chat "$@"
