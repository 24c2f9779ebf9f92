#!/usr/bin/env bash
# Checks that this build gets the same state from the recorded directory, log, snapshot and backup of
# each release. Then it upgrades a directory from before the first release.
#
# Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

for recording in "$ROOT"/tests/it/pins/releases/*.tar.gz; do
    step "The data of $(basename "$recording" .tar.gz)"
    rm -rf d1 backups expected
    tar xzf "$recording" --no-same-owner
    prints "$(<expected/log)" quorate recover plan d1 --json
    prints "$(<expected/snapshot)" quorate backup verify d1/snapshots/*.snapshot --json
    prints "$(<expected/snapshot)" quorate backup verify backups --json
    ok "the log, the snapshot and the backup give the recorded hashes"
    serve 1
    use_keys_of 1
    # The recorded certificates must not tie this test to the date.
    soon prints '"value":11,' request 1 'v1/counter/get?name=hits' --insecure
    # The recordings of 0.2.0 have no answers. A watch ends only at its time limit.
    [[ ! -e expected/answers ]] || while read -r path text; do
        soon prints "$text" request 1 "v1/$path" --insecure --max-time 1
    done <expected/answers
    kill_all
    rm -r d1
    as_server 1 quorate cluster restore backups 2>>S1.log
    ok "a server starts with the directory and gives the recorded answers, and the backup is restored"
done

step "A directory of cluster version 1"
unset QUORATE_CA QUORATE_TOKEN_FILE
rm -r d1
tar xzf "$ROOT/tests/it/pins/directory.tar.gz" --no-same-owner
mv data d1
serve 1
until_ready 1
[[ $(quorate cluster version) == 1 ]] || die "the start has raised the cluster version"
refused 'needs cluster version 2' quorate backup schedule --every 1h --to backups
prints 'nothing left to finalize' quorate cluster upgrade finalize
quorate backup schedule --every 1h --to backups
