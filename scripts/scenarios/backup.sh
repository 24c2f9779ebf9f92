#!/usr/bin/env bash
# Takes backups under load while it kills the primary. It verifies and restores each one. Then it
# shows what the clients of the old cluster get from a restored one, and what happens to tokens.
#
# Needs a C compiler. QUORATE_ROUNDS is the number of backups, 50 by default.
# Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

# restore SRC [FLAG…]: restores a backup as server 9, and starts it.
restore() {
    kill_now S9.pid
    rm -rf d9
    as_server 9 quorate cluster restore "$@" 2>>S9.log
    serve 9
}
restored() { quorate "$@" --servers "$HOST:8009"; }
back_up() { quorate backup create backups --servers "$HOST:800$1" --json >backup.json 2>>backup.log && grep -q '"current":true' backup.json; }

step "1. Back up under load, from each server in turn"
new_cluster 3
start_load
for ((round = 1; round <= ${QUORATE_ROUNDS:-50}; round++)); do
    before=$(acknowledged) victim=$(leader)
    wait_until 60 back_up $((round % 3 + 1)) &
    backing_up=$!
    sleep "0.0$((RANDOM % 6))"
    kill_now "S$victim.pid"
    serve "$victim"
    wait "$backing_up"
    backup=$(json_field location <backup.json) hash=$(json_field state_hash <backup.json)
    prints "state hash $hash" quorate backup verify "$backup"
    restore "$backup"
    restored recover verify --state-hash "$hash" >>S9.log 2>&1
    value=$(restored client get)
    ((value >= before)) || die "$backup has $value adds, but $before were acknowledged before it"
    ok "backup $round: killed S$victim; restored $value adds with the hash $hash"
    until_ready "$victim"
    load_continues
done
check_load

step "2. A backup has the state of the servers"
matches_servers() { local state && state=$(state_of 1) && same_state 1 2 3 && prints "$state" quorate backup create backups --json; }
soon matches_servers
ok "revision and hash are equal"

step "3. Clients of the old cluster, after a restore from a snapshot file"
soon request 1 v1/sessions --fail -d '{"ttl_ms":3600000}' -o session.json
old_cluster=$(quorate cluster status --json | json_field cluster_id)
quorate client get --servers "$HOST:8001" >/dev/null
restore "$(quorate cluster snapshot --servers "$HOST:8001")"
later=$(quorate client add 1 --json | json_field revision)
until_ready 9
prints session_expired request 9 v1/counter/add -d '{"amount":1}' \
    -H "Quorate-Session: $(json_field session <session.json)" -H 'Quorate-Sequence: 1'
prints compacted request 9 "v1/watch?service=counter&from=$later"
ok "their sessions have expired, and their watches get 410"
refused 'after a restore or a recovery' restored client get --cluster "$old_cluster"

step "4. Mistakes"
refused 'is not empty' as_server 9 quorate cluster restore backups
refused 'no complete backup' quorate backup verify nothing
refused 'no complete backup' quorate backup list nothing
refused 'mistyped URL' quorate backup create s3:/bucket/x
refused 'mistyped URL' quorate backup create "$PWD/s3:/bucket/x"
refused 'cannot use' quorate backup schedule --every 1h --to session.json/backups
prints never quorate backup schedule
truncate --size 8G huge
refused 'not a snapshot' quorate backup verify huge
printf x >>"$backup/000000.zst"
refused 'fails its checksum' quorate backup verify --quick "$backup"
printf x >>"$backup/manifest.json"
refused 'fails its checksum' quorate backup list backups

step "5. A secured cluster, on a file system without hard links"
cc -shared -fPIC -o faults.so "$ROOT/scripts/lib/faults.c"
LD_PRELOAD=$PWD/faults.so NO_LINKS=1 new_cluster 1 --tls
backup=$(quorate backup create backups)
refused 'secret of a token' quorate backup create "backups/$(<admin.token)"
refused 'several clusters' as_server 8 quorate cluster restore backups
restore "$backup"
soon restored client get --ca d9/ca.pem --token-file d9/admin.token
refused 'authority' restored client get
refused 'needs a token' restored client get --ca d9/ca.pem
restore "$backup" --keep-security
soon restored client get --ca d9/ca.pem
ok "--keep-security keeps the old token"
