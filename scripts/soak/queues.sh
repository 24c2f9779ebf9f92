#!/usr/bin/env bash
# Measures one worker process beside BullMQ and Celery: queues.sh [--rounds N] [--backlogs N,…]
#
# It needs python3 with pip, npm and redis-server, and installs the peers in target/queues. QUORATE_BIN sets the
# server. scripts/compare/queues.py has the method.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"
cd "$ROOT"
source scripts/lib/tools.sh
source scripts/lib/peers.sh

build_quorate
peers=$TARGET/queues
install_peers queues "$peers"
export PYTHONPATH=$peers/python:$ROOT/benches/queues:$ROOT/sdk/python/src:$PYTHONPATH NODE_PATH=$peers/node_modules
exec python3 -B scripts/compare/queues.py --binary "$(realpath "$BIN")" --dir "$TARGET/compare" "$@"
