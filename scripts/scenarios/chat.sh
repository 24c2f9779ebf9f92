#!/usr/bin/env bash
# Kills servers and a client of the chat. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario chat "$@"
