#!/usr/bin/env bash
# Upgrades a cluster under load, from this build, a commit or a program. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
# shellcheck source=scripts/lib/releases.sh
source "$ROOT/scripts/lib/releases.sh"
set -e
if [[ $# == 1 && $1 != -* && ! -f $1 ]]; then
    release=$(release_program "$1")
    set -- "$release"
fi
# Tests set QUORATE_BIN. They get no limit on pauses.
[[ -z ${QUORATE_BIN:-} ]] || export QUORATE_TEST_QUICK=1
[[ ${1:-} == -* ]] || next_version
harness quick scenario upgrade "$@"
