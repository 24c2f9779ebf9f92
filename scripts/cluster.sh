#!/usr/bin/env bash
# Builds Quorate, and runs `quorate dev`: a cluster on this machine, for trials and tests.
#
#   up [N] [--bare] [--tls] [--mode active|passive] [--redis] [--text] [--transcript] [--base-port PORT]
#   down [--clean] | status | watch | logs NAME | demo [passive] [--base-port PORT]
#   kill NAME [--stay] | pause NAME | resume NAME | start NAME | wipe NAME
#
# Example: scripts/cluster.sh up 3 && scripts/cluster.sh kill S1
#
# 'COMMAND --help' and docs/book/src/reference/dev.md explain the commands, names and ports.
#
# The files are in target/cluster, or in QUORATE_DIR. QUORATE_BIN names the binary that the cluster
# runs; without it, 'up' and 'demo' build target/quick/quorate with cargo.
#
# Exit codes: 0 done, 1 failed, 2 wrong arguments.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/lib/process.sh"
BUILD_PROFILE=quick

help() { sed -n '2,/^set -/{/^set -/d;s/^# \{0,1\}//;p}' "${BASH_SOURCE[0]}"; }

case ${1:-} in
    up | demo) if [[ -n ${QUORATE_BIN:-} ]] || command -v cargo >/dev/null; then build_quorate; fi ;;
    down | status | watch) [[ $* =~ ^(status|watch|down|down\ --clean|.*\ (-h|--help))$ ]] || usage "wrong arguments for $1" ;;
    kill | pause | resume | start | wipe | logs) (($# > 1)) || usage "$1 takes a name, for example '$1 S1'" ;;
    help | --help | -h) help && exit ;;
    '') help >&2 && exit 2 ;;
    *) usage "unknown command '$1'" ;;
esac
if ! find_dev "${QUORATE_BIN:-$TARGET/quick/quorate}"; then
    # It needs no build to say that there is no cluster.
    dir=${QUORATE_DIR:-$TARGET/cluster}
    if [[ $1 != up && $1 != demo && -z $(ls -A -- "$dir" 2>/dev/null) ]]; then
        [[ $1 == status || $1 == down ]] || die "there is no cluster in $dir; '$0 up' creates one"
        say "No cluster in $dir; '$0 up' creates one." && exit
    fi
    build_dev
fi
exec "$DEV" dev --script "${BASH_SOURCE[0]}" "$@"
