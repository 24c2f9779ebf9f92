#!/usr/bin/env bash
# Builds the wheel and the npm package `quorate-server`, and installs each with its client outside the
# checkout. There, `quorate dev up` and the test helpers must work without Rust and without QUORATE_BIN.
#
# Needs objdump, strip, python3 with venv, and npm. Builds quorate, unless QUORATE_BIN names it.
# Exit codes: 0 passed, 1 failed.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"
source "$ROOT/scripts/lib/packages.sh"

case $* in
    -h | --help) exec sed -n '2,/^set -/s/^# \?//p' "$0" ;;
    ?*) usage "this scenario takes no arguments" ;;
esac
BUILD_PROFILE=quick build_quorate
binary=$(realpath "$BIN")
unset PYTHONPATH NODE_PATH "${!QUORATE_@}"
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
# Compressing the symbols of a test build would take most of the time.
strip -o program "$binary"
package_server "$ROOT" "$dir/program" "$dir"
# These directories have no program of Quorate.
alone() { env PATH="$(dirname "$(command -v node)"):/usr/bin:/bin" "$@"; }

python3 -m venv python
python/bin/pip install --quiet --disable-pip-version-check "$ROOT/sdk/python" ./*.whl
add='
from quorate.testing import DevCluster
with DevCluster(3) as cluster, cluster.client() as client:
    assert client.counter("hits").add(5) == 5'
alone python/bin/python -c "$add"
python/bin/quorate dev up --help >/dev/null
python/bin/pip uninstall --quiet --yes quorate-server
python/bin/pip install --quiet --disable-pip-version-check --target elsewhere ./*.whl
alone env PYTHONPATH=elsewhere python/bin/python -c "$add"
say "  ok  $(echo ./*.whl) runs a cluster"

[[ -e $ROOT/sdk/typescript/dist ]] || npm run --silent --prefix "$ROOT/sdk/typescript" build
npm pack --ignore-scripts --loglevel error "$ROOT/sdk/typescript" >/dev/null
mkdir project
cd project
say '{"private": true}' >package.json
npm install --no-audit --no-fund --loglevel error "$dir"/*.tgz >/dev/null
for load in 'await import' require; do
    alone node --eval "(async () => {
        const cluster = await ($load('quorate/testing')).DevCluster.start();
        process.exitCode = (await cluster.client().counter('hits').add(5)) === 5n ? 0 : 1;
        await cluster.stop();
    })()"
done
npx --no-install quorate dev up --help >/dev/null
say "  ok  $(cd .. && echo quorate-server-*.tgz) runs a cluster"
