#!/usr/bin/env bash
# Tests an Express application with Jest, with the npm package installed outside the checkout:
#
#     express.sh [RUNTIME…]
#
# It packs a fresh clone of the last commit, and also tries jsdom, ts-jest, esbuild, webpack and the
# installation from git. Each RUNTIME runs a program too, such as bun, 'deno run -A' or another node.
# With QUORATE_TEST_QUICK, it packs the checkout's build, and runs only Jest with its defaults.
#
# Needs git and npm. Builds quorate, unless QUORATE_BIN names it.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"

case $* in
    -h | --help) exec sed -n '2,/^set -/s/^# \?//p' "$0" ;;
    -*) usage "unknown flag $1" ;;
esac
BUILD_PROFILE=quick build_quorate
QUORATE_BIN=$(realpath "$BIN")
export QUORATE_BIN
# Only the installed packages may be found.
unset NODE_PATH
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cp -r "$ROOT/sdk/typescript/tests/app" "$dir"
cd "$dir/app"
PATH=$PWD/node_modules/.bin:$PATH

step() { say "== $*" && "$@"; }
jest() { command jest --cacheDirectory "$dir/cache" "$@"; }
add() { npm install --prefer-offline --no-audit --no-fund --loglevel error "$@"; }

if [[ -n ${QUORATE_TEST_QUICK:-} ]]; then
    # `npm pack` may build again, while other checks use the build.
    tar -C "$ROOT/sdk" -czf "$dir/quorate.tgz" typescript/{package.json,dist}
    step add --ignore-scripts --omit dev "$dir/quorate.tgz"
    step jest test.js
    exit
fi

git clone --quiet "$ROOT" "$dir/clone"
step env -C "$dir/clone/sdk/typescript" npm pack --loglevel error --pack-destination "$dir"
step add --ignore-scripts "$dir"/quorate-*.tgz
step jest --detectOpenHandles test.js
step jest --env jsdom sandbox
say '{"compilerOptions": {"strict": true, "target": "ES2022", "module": "CommonJS"}}' >tsconfig.json
step jest --preset ts-jest typed
step tsc --noEmit --module node16 --types node

step esbuild program.mjs --bundle --platform=node --format=esm --outfile=out/esbuild.mjs
step esbuild program.mjs --bundle --platform=node --format=cjs --minify --outfile=out/esbuild.cjs
step webpack ./program.mjs --target node --mode production --output-path out --stats errors-warnings
# This is no bundle: it calls `require("quorate")`.
step esbuild program.mjs --format=cjs --outfile=program.cjs
for bundle in out/*js; do step node run.mjs node "$bundle"; done
for runtime in node "$@"; do
    read -ra words <<<"$runtime"
    for program in program.{mjs,cjs}; do step node run.mjs "${words[@]}" "$program"; done
done

step add "quorate@git+file://$dir/clone"
step npm ci --omit dev --no-audit --no-fund --loglevel error
step jest shop
step node run.mjs node program.mjs
say "Done in $SECONDS s."
