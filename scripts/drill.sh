#!/usr/bin/env bash
# Runs secured nodes under load and random faults, and checks the guarantees. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/harness.sh"
# shellcheck source=scripts/lib/releases.sh
source "$ROOT/scripts/lib/releases.sh"

# This rejects wrong flags before the servers are built.
drill=$(example drill) && faults=$("$drill" --list "$@") || exit
if [[ $faults == upgrade* && ! -v QUORATE_OLD_BIN ]] && git -C "$ROOT" cat-file -e "${RELEASES[0]}" 2>/dev/null; then
    QUORATE_OLD_BIN=$(release_program "${RELEASES[0]}")
    export QUORATE_OLD_BIN=${QUORATE_OLD_BIN:?the last release has failed to build}
fi
(cd "$ROOT" && source scripts/lib/tools.sh && install_clients)
harness release drill "$@"
