#!/usr/bin/env bash
# Records history/*.tar.gz: what one cluster of three nodes leaves behind from release 0.5.0 to 0.6.0.
#
#   version-5   a backup location with an archive of cluster version 5
#   lineage     the same after a restore by 0.5.0, which adds a lineage record
#   finalize    the same after the upgrade, whose `finalize` is in the archive
#   epochs      the same after a restore by 0.6.0, which adds epochs
#   nodes       the directories and settings of the nodes after the upgrade, their secret, and their keys
#
# Each location has the releases' exports at earlier revisions, as moments/REVISION.jsonl. The secret protects
# nothing. Needs jq. Never change an existing recording.
#
# Usage: record-history.sh PROGRAM_OF_0.5.0 PROGRAM_OF_0.6.0
set -euo pipefail
# shellcheck source=scripts/lib/process.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../../scripts/lib/process.sh"

(($# == 2)) || die "name the programs of 0.5.0 and 0.6.0"
old=$(realpath "$1") new=$(realpath "$2") out=$ROOT/tests/it/pins/history dir=$(mktemp -d)
mkdir "$out"
trap 'jobs -pr | xargs -r kill; wait; rm -rf "$dir"' EXIT
cd "$dir"
mkdir backups moments
export QUORATE_SERVERS=127.0.0.71:8001 QUORATE_CA=d1/ca.pem QUORATE_TOKEN_FILE=admin.token QUORATE_TIMEOUT=30s

quorate() { "$program" "$@"; }
soon() {
    for _ in {1..600}; do if "$@" &>/dev/null; then return; else sleep 0.3; fi; done
    die "still failing after three minutes: $*"
}
is_settled() { quorate cluster status --data d1 --json | jq -e '.settled and (.membership.voters | length) == 3'; }
start() {
    nodes=()
    for n in 1 2 3; do
        "$program" node --name "S$n" --data "d$n" --host "127.0.0.7$n" --peers 127.0.0.71,127.0.0.72,127.0.0.73 \
            --secret-file secret "$@" &>"S$n.log" &
        nodes+=($!)
    done
    soon is_settled
}
stop() { kill "${nodes[@]}" && wait; }
has_backup() { [[ $(quorate backup list backups) == *"-$(quorate cluster status --json | jq -r '.cluster_id[:12]')-"* ]]; }
# moment NAME: changes keys of both kinds, and records their export once the archive has them.
moment() {
    local revision
    soon has_backup
    quorate kv set "text/$1" "grün $1"
    quorate kv set last "$1"
    revision=$(quorate client add moments 1 --json | jq -e .revision)
    soon quorate export --from backups --at "$revision"
    quorate export --from backups --at "$revision" >"moments/$revision.jsonl"
}
record() { tar czf "$out/$1.tar.gz" backups moments; }
restore() { rm -r d1 d2 d3 && start --restore-from backups; }

program=$old
"$old" node "secret" >secret
start
quorate token create recorder --allow '*=admin' --data d1 >admin.token
quorate backup schedule --every 1h --to backups --continuous
moment first
moment second
stop
record version-5

restore
moment restored
stop
record lineage

program=$new
start
moment upgraded
quorate cluster upgrade finalize
moment finalized
stop
record finalize

# The nodes must not look for this machine's backup location later.
cp -a backups kept
start --restore-from none
quorate backup schedule --off
quorate export >keys.jsonl
stop
tar czf "$out/nodes.tar.gz" d1 d2 d3 secret admin.token keys.jsonl
rm -r backups
mv kept backups

restore
moment replaced
stop
record epochs
