#!/usr/bin/env bash
# Runs secured nodes under load and random faults, and checks the guarantees. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/lib/harness.sh"
source "$ROOT/scripts/lib/releases.sh"

# This rejects wrong flags before the servers are built.
drill=$(example drill) && faults=$("$drill" --list "$@") || exit
[[ ! " $* " =~ \ (-h|--help|--list)\  ]] || exec "$drill" "$@"
[[ -z ${QUORATE_BIN:-} || -x $QUORATE_BIN ]] || usage "QUORATE_BIN=$QUORATE_BIN is not an executable file"
if [[ $faults == upgrade* && ! -v QUORATE_OLD_BIN ]] && git -C "$ROOT" cat-file -e "$RELEASE" 2>/dev/null; then
    build=debug
    [[ " $* " != *" --hard "* ]] || build=release
    QUORATE_OLD_BIN=$(release_program "$RELEASE" "$build")
    export QUORATE_OLD_BIN=${QUORATE_OLD_BIN:?the older release has failed to build}
fi
if [[ " $* " == *" --buggy "* && -z ${QUORATE_BIN:-} ]]; then
    export QUORATE_BIN=$TARGET/release/examples/buggy
    cargo_build "$QUORATE_BIN" --release --example buggy
fi
(cd "$ROOT" && source scripts/lib/tools.sh && install_clients)
harness release drill "$@"
