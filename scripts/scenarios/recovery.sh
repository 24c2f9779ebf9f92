#!/usr/bin/env bash
# Recovers a cluster that has lost two of three servers. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario recovery "$@"
