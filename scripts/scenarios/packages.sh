#!/usr/bin/env bash
# Builds the Python and npm packages, installs them outside the checkout, and runs the examples of
# their guides there. It tests the last commit, without uncommitted changes.
#
# Python installs from the wheel and from a git URL. The wheel is also tried on Python 3.10, the
# oldest that it supports, if python3.10 or micromamba is in the PATH.
#
# Needs git, python3 with venv, and npm. Builds quorate, unless QUORATE_BIN names it.
# Exit codes: 0 passed, 1 failed.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"
source "$ROOT/scripts/lib/packages.sh"

step() { say '' "$*"; }
ok() { say "  ok  $*"; }

case $* in
    -h | --help) exec sed -n '2,/^set -/s/^# \?//p' "$0" ;;
    ?*) usage "this scenario takes no arguments" ;;
esac
BUILD_PROFILE=quick build_quorate
QUORATE_BIN=$(realpath "$BIN")
export QUORATE_BIN
# Only the installed packages may be found.
unset PYTHONPATH NODE_PATH
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
git -c init.defaultBranch=installed clone --quiet --no-checkout "$ROOT" clone
git -C clone checkout --quiet -B installed "$(git -C "$ROOT" rev-parse HEAD)"
clone=$dir/clone guides=$dir/clone/docs/book/src/guides

# try_python NAME PYTHON REQUIREMENT: installs the package in a new environment, and runs the guide.
try_python() (
    "$2" -m venv "$1"
    cd "$1"
    bin/pip install --quiet --disable-pip-version-check "$3" pytest
    location=$(bin/python -c 'import quorate; print(quorate.__path__[0])')
    [[ $location == "$PWD"/* && -e $location/py.typed ]] || die "$location is not the installed package with its types"
    bin/python "$clone/sdk/python/tests/guide.py" "$guides/python.md"
    ok "$(bin/python --version) runs the guide's examples"
)

step "1. Build the packages"
mkdir files
package_python "$clone" "$dir/files"
package_typescript "$clone" "$dir/files"
ok "$(cd files && echo *)"
wheel=$(echo "$dir"/files/*.whl)

step "2. Python, from the wheel"
try_python wheel python3 "$wheel"

step "3. Python, from a git URL"
try_python git python3 "git+file://$clone#subdirectory=sdk/python"

step "4. Python 3.10, from the wheel"
if python3.10 --version &>/dev/null; then
    try_python oldest python3.10 "$wheel"
elif command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$dir/conda" --channel conda-forge python=3.10 >/dev/null
    try_python oldest "$dir/conda/bin/python" "$wheel"
else
    say "SKIPPED: neither python3.10 nor micromamba is in the PATH."
fi

step "5. TypeScript, from the npm package"
mkdir project
cd project
say '{"private": true, "type": "module"}' >package.json
npm install --no-audit --no-fund --loglevel error "$dir"/files/*.tgz >/dev/null
node "$clone/sdk/typescript/tests/guide.mjs" "$guides/typescript.md"
ok "Node $(node --version) runs the guide's examples"
step "Done in $SECONDS s."
