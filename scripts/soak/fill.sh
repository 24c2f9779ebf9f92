#!/usr/bin/env bash
# Fills three small nodes until they refuse, and tests that they recover. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak fill "$@"
