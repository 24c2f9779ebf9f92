#!/usr/bin/env bash
# Kills each server while traders use the exchange. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario trading "$@"
