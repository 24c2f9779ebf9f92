#!/usr/bin/env bash
# Tests a Redis lock through failovers: redis-lock.sh [KILLS]
#
# 16 processes count under redis-py's Lock, while the primary is killed 100 times [default]. Installs
# redis-py in target/soak/, so it needs python3 with pip.
#
# Exit code 0: the lock never had two holders, and no update was lost.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

export QUORATE_TEST_KILLS=${1:-100}
[[ $QUORATE_TEST_KILLS =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 [KILLS]" >&2 && exit 2; }

PYTHONPATH=$(realpath -m "${CARGO_TARGET_DIR:-target}")/soak/redis-py
export PYTHONPATH
python3 -m pip install --quiet --upgrade --target "$PYTHONPATH" --constraint tests/it/redis/libraries/requirements.txt redis
cargo test --locked --test it -- --ignored --nocapture a_lock_has_one_holder_while_primaries_are_killed
