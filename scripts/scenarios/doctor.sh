#!/usr/bin/env bash
# Causes faults that `quorate doctor` must find. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario doctor "$@"
