#!/usr/bin/env bash
# Sends generated requests to a new server, and checks the responses against its OpenAPI
# description: schemathesis.sh [EXAMPLES [SEED]]
#
# Each operation gets its boundary values, and EXAMPLES random requests [default: 100], first
# without and then with the headers for sessions, fences and copies. The default seed is random.
# Needs the programs of tests/it/hostile/requirements.txt in the PATH. Exit code 0: no finding.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"

[[ -n ${QUORATE_TEST_QUICK:-} ]] || export QUORATE_TEST_EXAMPLES=${1:-100}
export QUORATE_SEED=${2:-$RANDOM}
echo "seed $QUORATE_SEED"
integration_test quick --ignored hostile::schemathesis::
