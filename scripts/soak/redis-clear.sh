#!/usr/bin/env bash
# Has Redis libraries remove many keys at once: redis-clear.sh [KEYS]
#
# cachelib, limits, connect-redis, django-redis and Django each remove 100000 keys [default], through a
# follower. Installs them in target/tools/, so it needs python3 with pip, and npm.
#
# Exit code 0: each has removed exactly its keys, and there was no election.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"

export QUORATE_TEST_KEYS=${1:-100000}
[[ $QUORATE_TEST_KEYS =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 [KEYS]" >&2 && exit 2; }

cd "$ROOT"
source scripts/lib/tools.sh
install_tools
integration_test release --ignored libraries_clear_their_keys_without_an_election
