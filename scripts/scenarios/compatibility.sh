#!/usr/bin/env bash
# Reads the recorded data of each release. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario compatibility "$@"
