#!/usr/bin/env bash
# Causes faults that `quorate doctor` must find. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
next_version
harness quick scenario doctor "$@"
