#!/usr/bin/env bash
# Reads the recorded data of each release. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario compatibility "$@"
