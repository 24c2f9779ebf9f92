#!/usr/bin/env bash
# Measures one worker process beside BullMQ and Celery: queues.sh [--rounds N] [--backlogs N,…]
#
# It needs python3 with pip, npm and redis-server, and installs the peers in target/queues. QUORATE_BIN sets the
# server. scripts/compare/queues.py has the method.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"
cd "$ROOT"
source scripts/lib/tools.sh

build_quorate
install_clients
peers=$TARGET/queues
install_peers() {
    python3 -m pip install --quiet --target "$peers/python" --requirement benches/queues/requirements.txt &&
        install -D -m 644 -t "$peers" benches/queues/package.json &&
        npm install --ignore-scripts --no-audit --prefix "$peers"
}
install_into "$peers" install_peers benches/queues/{requirements.txt,package.json}
export PYTHONPATH=$peers/python:$ROOT/benches/queues:$ROOT/sdk/python/src:$PYTHONPATH NODE_PATH=$peers/node_modules
exec python3 -B scripts/compare/queues.py --binary "$(realpath "$BIN")" --dir "$TARGET/compare" "$@"
