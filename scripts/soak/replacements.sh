#!/usr/bin/env bash
# Tests that the manager replaces failed servers without losing data: replacements.sh [TIMES]
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness release soak replacements "$@"
