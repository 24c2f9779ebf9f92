#!/usr/bin/env bash
# Upgrades a cluster under load, from a commit, a program or the last release. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
source "$ROOT/scripts/lib/releases.sh"
set -e
[[ $# != 0 || -n ${QUORATE_BIN:-} ]] || set -- "$RELEASE"
if [[ $# == 1 && $1 != -* && ! -f $1 ]]; then
    release=$(release_program "$1")
    set -- "$release"
fi
# Tests set QUORATE_BIN. They get no limit on pauses.
[[ -z ${QUORATE_BIN:-} ]] || export QUORATE_TEST_QUICK=1
harness quick scenario upgrade "$@"
