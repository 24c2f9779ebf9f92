#!/usr/bin/env bash
# Tests a Redis lock through failovers: redis-lock.sh [KILLS]
#
# 16 processes count under redis-py's Lock, while the primary is killed 100 times [default]. Installs
# redis-py in target/soak/, so it needs python3 with pip.
#
# Exit code 0: the lock never had two holders, and no update was lost.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"

export QUORATE_TEST_KILLS=${1:-100}
[[ $QUORATE_TEST_KILLS =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 [KILLS]" >&2 && exit 2; }

modules=$(realpath -m "$TARGET/soak/redis-py")
export PYTHONPATH=$modules${PYTHONPATH:+:$PYTHONPATH}
[[ -n ${QUORATE_TEST_QUICK:-} ]] || python3 -m pip install --quiet --upgrade --target "$modules" \
    --constraint "$ROOT/tests/it/redis/libraries/requirements.txt" redis
integration_test quick --ignored a_lock_has_one_holder_while_primaries_are_killed
