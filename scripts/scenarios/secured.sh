#!/usr/bin/env bash
# Follows the chapter "Without nodes" on simulated machines, and replaces keys. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario secured "$@"
