#!/usr/bin/env bash
# Measures the work that gets done under overload, and while many keys expire. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak overload "$@"
