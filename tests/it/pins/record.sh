#!/usr/bin/env bash
# Records releases/VERSION.tar.gz: the directory of a server that was killed at work, a snapshot, a
# backup, and their state hashes. The directory has a session with replies and refusals, rows of every
# service, and entries that were not flushed.
#
# The cluster is secured, so the recording contains keys and a token. They protect nothing.
#
# Run this once for each release. Never change an existing recording.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../../scripts/lib/by_hand.sh"

recording=$ROOT/tests/it/pins/releases/v$(quorate -V | cut -d ' ' -f 2).tar.gz
[[ ! -e $recording ]] || die "$recording exists already"
new_cluster 1 --tls
session=$(request 1 v1/sessions -d '{"name":"ada","ttl_ms":86400000}' | json_field session)
sequence=0
post() { request 1 "v1/$1" -d "$2" -H "Quorate-Session: $session" -H "Quorate-Sequence: $((++sequence))" && echo; }

mkdir expected
post counter/add '{"name":"hits","amount":5}'
post counter/compare_and_set '{"name":"hits","expect":1,"value":2}'
post register/set '{"text":"hello"}'
post exchange/add_stock '{"name":"A","price":1250,"quantity":9}'
post jobs/submit '{"queue":"mails","payload":"to ada"}'
post chat/login '{"name":"ada","device":"phone","create":true}'
quorate backup create backups --json | grep -o '"revision":[0-9]*,"state_hash":"[0-9a-f]*"' >expected/snapshot
quorate token create reader --allow '*=read' >/dev/null
quorate cluster set target-size 1
post counter/add '{"name":"hits","amount":6}'
post register/append '{"text":" world"}'
post exchange/order '{"stock":"A","side":"buy","quantity":2,"client":"ada"}'
post exchange/order '{"stock":"A","side":"buy","quantity":99,"client":"ada"}'
post jobs/submit '{"queue":"mails","payload":"to bob"}'
post chat/login '{"name":"bob","device":"phone","create":true}'
state_of 1 >expected/log
kill_all
tar czf "$recording" d1 backups expected
