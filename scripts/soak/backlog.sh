#!/usr/bin/env bash
# Measures the servers' CPU time and memory while jobs pass a long queue: backlog.sh [--minutes N] [--backlog N]
#
# It needs python3 and npm. QUORATE_BIN sets the server. scripts/compare/backlog.py has the method.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"
cd "$ROOT"
source scripts/lib/tools.sh

build_quorate
install_clients
exec python3 -B scripts/compare/backlog.py --binary "$(realpath "$BIN")" --dir "$TARGET/compare" "$@"
