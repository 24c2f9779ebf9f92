#!/usr/bin/env bash
# Lets the --http-cert of a server expire. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario certificate "$@"
