#!/usr/bin/env bash
# Tests the Python client in Django, under gunicorn's sync, thread and gevent workers: gunicorn.sh [REQUESTS]
#
# Each kind of worker serves 300 requests [default] over TLS to Quorate, and as many with --preload. Halfway,
# the primary is killed. A request adds, runs SQL under a lock, and waits for a job. The packages are
# installed in a temporary directory, so this needs python3 with pip. QUORATE_BIN sets the server.
#
# Exit code 0: every request succeeded, and counted once.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"

requests=${1:-300}
[[ $requests =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 [REQUESTS]" >&2 && exit 2; }

build_quorate
site=$(mktemp -d)
trap 'rm -rf "$site"' EXIT
if [[ -n ${QUORATE_TEST_QUICK:-} ]]; then
    # scripts/test.sh has installed the other packages.
    others=(--no-deps --no-build-isolation --no-index)
else
    others=(django 'gunicorn[gevent]')
fi
python3 -m pip install --quiet --no-compile --target "$site" "$ROOT/sdk/python" "${others[@]}"
cp "$ROOT"/sdk/python/tests/hosts/*.py "$site"
QUORATE_BIN=$(realpath "$BIN") python3 "$site/serve.py" "$requests" ${QUORATE_TEST_QUICK:+--quick}
