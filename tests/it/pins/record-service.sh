#!/usr/bin/env bash
# Records services/VERSION.tar.gz: the calls of a user's service, once in an archive, and once in the log of a
# server that was killed. They include refusals, ticks, ends of sessions, new ids, and the marks of calls that
# have failed in their dry run. The recording also has the state hashes, and the service's answers.
#
# QUORATE_BIN must be the example `cloakroom`. Needs curl and jq.
# Run this once for each release. Never change an existing recording.
set -euo pipefail
# shellcheck source=tests/it/pins/recording.sh
source "$(dirname "${BASH_SOURCE[0]}")/recording.sh"

# coat NAME KEEP_MS [BUG]: prints the fields of a deposit.
coat() { jq -nc --arg name "$1" --argjson keep_ms "$2" --arg bug "${3:-}" '$ARGS.named | del(.bug | select(. == ""))'; }
is_lost() { request v1/cloakroom/list | jq -e --arg name "$1" 'any(.. | .lost? // empty | .[]; .[0] == $name)'; }
failures() { request v1/cluster/panics | jq --arg of "$1" '[.panics[] | select(.callback == $of).count] | add // 0'; }
has_failed() { (($(failures "$1") > $2)); }
is_archived() { quorate backup list backups --json | jq -e ".[-1].archive_until.revision >= $1"; }
is_flushed() { request v1/status | jq -e ".flushed >= $1"; }
revision() { request v1/status | jq -e .revision; }

commands() {
    local bug
    post cloakroom/deposit "$(coat "$1/kept" $DECADE)"
    refused taken post cloakroom/deposit "$(coat "$1/kept" 1)"
    refused unknown post cloakroom/collect '{"name":"nobody"}'
    for bug in panic changed_row; do
        refused panicked post cloakroom/deposit "$(coat "$1/$bug" $DECADE $bug)"
    done
    for _ in 1 2; do
        post cloakroom/deposit "$(coat "$1/keyed" $DECADE)" -H "Idempotency-Key: $1-keyed"
        refused taken post cloakroom/deposit "$(coat "$1/kept" 1)" -H "Idempotency-Key: $1-taken"
        refused panicked post cloakroom/deposit "$(coat "$1/panic" 1 panic)" -H "Idempotency-Key: $1-panic"
    done
}

# batch NAME BUG: prints two deposits, with one between them that has the bug.
batch() { say "$(coat "$1/1" $DECADE)" "$(coat "$1/2" $DECADE "$2")" "$(coat "$1/3" $DECADE)" | jq -sc 'map({cloakroom: {deposit: .}})'; }

batches() {
    refused panicked request v1/batch -d "$(batch "$1/plain" panic)"
    refused panicked post batch "$(batch "$1/atomic" panic)" -H 'Quorate-Atomic: true'
    post batch "$(batch "$1/atomic" '')" -H 'Quorate-Atomic: true'
    refused taken post batch "$(batch "$1/atomic" '')" -H 'Quorate-Atomic: true'
}

ends_of_sessions() {
    local bug id before
    before=$(failures session_ended)
    for bug in '' session_ended; do
        id=$(request v1/sessions -d '{"ttl_ms":'$DAY'}' | jq -e .session)
        request v1/cloakroom/deposit -d "$(coat "$1/left/$bug" $DECADE $bug)" --fail-with-body \
            -H "Quorate-Session: $id" -H 'Quorate-Sequence: 1'
        request "v1/sessions/$id" -X DELETE --fail-with-body
    done
    soon is_lost "$1/left/"
    soon has_failed session_ended "$before"
}

ticks() {
    local callback before
    post cloakroom/deposit "$(coat "$1/brief" 100)"
    soon is_lost "$1/brief"
    for callback in tick next_deadline; do
        before=$(failures $callback)
        post cloakroom/deposit "$(coat "$1/$callback" 100 $callback)"
        soon has_failed $callback "$before"
        request v1/cloakroom/collect -d '{"name":"'"$1/$callback"'"}'
    done
}

# calls NAME: makes each kind of call, with coats whose names begin with NAME.
calls() {
    local ending
    # In parallel, because all calls must fit into the 5 s between two flushes.
    ends_of_sessions "$1" &
    ending=$!
    commands "$1"
    batches "$1"
    ticks "$1"
    wait "$ending"
}

recording=$(new_recording services)
quorate cluster set checkpoint-interval 1s
quorate backup schedule --every 1h --to backups
soon is_archived 1
calls archived
refused panicked post cloakroom/deposit "$(coat endless $DECADE loop)"
# Ticks resume some seconds after a failure.
post cloakroom/deposit "$(coat late 100)"
soon is_lost late
quorate query cloakroom list --json >expected/archived.json
soon is_archived "$(revision)"

# A server that opens the directory must write no backups, and must find the next calls only in its log.
quorate backup schedule --off
quorate cluster set checkpoint-interval 1h
first=$(revision)
soon is_flushed "$first"
calls logged
quorate query cloakroom list --json >expected/logged.json
! is_flushed $((first + 1)) || die "the server has flushed the calls; run this again"
request v1/status | state >expected/log
kill -KILL "$server"
wait
quorate recover plan d1 --json | state | cmp - expected/log || die "the server logged a tick just before its end; run this again"

quorate export --from backups >keys.jsonl
quorate cluster restore backups --name S1 --data d2 --listen "$HOST:8001" --peer-listen "$HOST:9001" 2>&1 |
    grep -Eom 1 'revision [0-9]+ of .*state hash \w+' >state
tar czf "$recording" d1 backups keys.jsonl state expected
