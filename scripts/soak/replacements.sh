#!/usr/bin/env bash
# Tests that the manager replaces failed servers without losing data: replacements.sh [TIMES]
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak replacements "$@"
