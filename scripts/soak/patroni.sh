#!/usr/bin/env bash
# Kills Quorate's primary under Patroni and a busy PostgreSQL: patroni.sh [KILLS]
#
# It runs three secured nodes and two Patroni members, and kills the primary 100 times [default]. It needs
# PostgreSQL's programs, and the Python packages that `scripts/test.sh extra` installs. QUORATE_BIN sets the server.
#
# Exit code 0: PostgreSQL was never demoted, and its standby has every row.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"

kills=${1:-100}
[[ $kills =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 [KILLS]" >&2 && exit 2; }

build_quorate
QUORATE_BIN=$(realpath "$BIN")
export QUORATE_BIN
cd "$ROOT"
source scripts/lib/tools.sh
PYTHONPATH=$ROOT/sdk/python/src:$PYTHONPATH python3 -B sdk/patroni/tests/soak.py "$kills"
