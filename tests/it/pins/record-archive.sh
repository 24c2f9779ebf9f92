#!/usr/bin/env bash
# Records archives/VERSION.tar.gz: a backup of an empty cluster, an archive with checkpoints, and the
# state and the export at its end. A later build must replay each command to the same hashes, so the
# archive also has the rare cases, whose behaviour a later cluster version may change.
#
# QUORATE_BIN must be the example `turnstile`, which adds a user's service. Needs curl, jq and redis-cli.
# Run this once for each release. Never change an existing recording.
set -euo pipefail
# shellcheck source=tests/it/pins/recording.sh
source "$(dirname "${BASH_SOURCE[0]}")/recording.sh"

# as TOKEN COMMAND…: runs a command of `quorate` with another token.
as() { quorate "${@:2}" --token-file "$1.token"; }
is_archived() { quorate backup list backups --json | jq -e '.[-1].archive_until'; }

both_kinds() {
    post register/set '{"name":"both","text":"off"}'
    refused wrong_kind post counter/add '{"name":"both","amount":100}'
    post register/append '{"name":"both","text":"line"}'
    post keys/transaction '{"if":[{"equal":{"key":"both","value":"offline"}}],"then":[{"set":{"key":"both","value":1}}]}'
    redis 'INCR both' 'APPEND both 7' 'SET changing 41' 'SET changing text' 'SET changing 42'

    # Only this name has both kinds.
    post register/set '{"text":"old"}'
    post counter/add '{"amount":1}'
    post counter/delete '{}'

    quorate kv set code 748213
    quorate kv set code 748213
    post keys/transaction '{"if":[{"absent":{"register":"code"}}],"then":[{"set":{"register":"code","value":"048213"}}]}'
    quorate kv del code
}

expiry() {
    local lease
    redis 'SET ttl/equal same PX 90000' 'SET ttl/equal same PX 90000' 'PERSIST ttl/equal' 'GETEX ttl/equal EX 9000' \
        "SET ttl/at soon EXAT $(($(date +%s) + 2))" 'SET ttl/kept 1 EX 9000' 'SET ttl/kept 2 KEEPTTL'
    lease=$(post locks/create_lease '{"ttl_ms":1000}' | jq -e .lease)
    post locks/acquire '{"name":"brief","lease":'"$lease"'}'
    post keys/set '{"counter":"ttl/leased","value":1,"lease":'"$lease"'}'
    soon is_expired ttl/leased
}

scripts_and_watches() {
    redis "EVAL 'return redis.call(\"SET\", KEYS[1], 0.1)' 1 script/tenth" \
        "EVAL 'return redis.call(\"SET\", KEYS[1], #redis.call(\"KEYS\", \"*\"))' 1 script/count" \
        'WATCH both absent' 'GET both' MULTI 'INCR watched' EXEC \
        'SELECT 2' 'SET flushed 1' FLUSHDB
}

cancelled_jobs() {
    local job
    job=$(quorate jobs submit --queue unique --unique report first)
    quorate jobs cancel "$job"
    quorate jobs submit --queue unique --unique report second
    refused "$job" quorate jobs retry "$job"
    quorate jobs work --queue unique --until-empty -- true
    quorate jobs schedule add fridays --cron '0 3 */2 * +5' --queue unique weekly
}

lost_permission() {
    local lease
    quorate token create holder --allow 'locks=write' >holder.token
    lease=$(as holder call locks acquire name=kept ttl_ms=3600000 --json | jq -e .lease)
    quorate token update holder --allow '*=read' --allow 'locks:other*=write'
    refused lease_forbidden as holder lease renew "$lease"
    quorate token revoke holder
}

expired_idempotency_keys() {
    local header
    for header in Idempotency-Key Quorate-Idempotency-Key; do
        post counter/add '{"name":"keyed","amount":1}' -H "$header: brief-$header"
        refused idempotency_key_reused post counter/add '{"name":"keyed","amount":2}' -H "$header: brief-$header"
    done
    quorate cluster set idempotency-ttl 1m
    sleep 62
    post counter/add '{"name":"keyed","amount":2}' -H 'Idempotency-Key: brief-Idempotency-Key'
    quorate cluster set idempotency-ttl 30d
}

refusing_service() {
    post turnstile/enter '{"name":"ada"}'
    refused entered post turnstile/enter '{"name":"ada"}'
    refused entered post turnstile/enter '{"name":"ada"}' -H 'Idempotency-Key: again'
    refused entered post batch '[{"turnstile":{"enter":{"name":"bob"}}},{"turnstile":{"enter":{"name":"ada"}}}]' \
        -H 'Quorate-Atomic: true'
}

recording=$(new_recording archives)
quorate cluster set checkpoint-interval 1s
quorate backup schedule --every 1h --to backups
soon is_archived

both_kinds
expiry
scripts_and_watches
cancelled_jobs
lost_permission
expired_idempotency_keys
refusing_service
coordinate archived
work archived
schedule archived
limit archived
revise archived

# The server archives the rest of its log before it exits.
kill "$server"
wait
quorate export --from backups >keys.jsonl
quorate cluster restore backups --name S1 --data d2 --listen "$HOST:8001" --peer-listen "$HOST:9001" 2>&1 |
    grep -Eom 1 'revision [0-9]+ of .*state hash \w+' >state
tar czf "$recording" backups keys.jsonl state
