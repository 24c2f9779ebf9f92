#!/usr/bin/env bash
# Compares the performance of Quorate, etcd, NATS and Redis. `scripts/compare.sh --help` describes it.
# The program is in scripts/compare/.
set -euo pipefail

command -v python3 >/dev/null || {
    echo "compare.sh: python3 is not in the PATH; install it (Debian: apt-get install python3)" >&2
    exit 1
}
# -B: writes no compiled files next to the sources.
exec python3 -B "$(dirname "${BASH_SOURCE[0]}")/compare" "$@"
