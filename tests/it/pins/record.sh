#!/usr/bin/env bash
# Records releases/VERSION.tar.gz: the directory of a server that was killed at work, a snapshot, a
# backup, their state hashes, an export, the cluster's secret, and answers to queries. The directory has
# a session with replies and refusals, rows of every service, events, large values, and entries that
# were not flushed.
#
# The cluster is secured, so the recording contains keys and a token. They protect nothing.
#
# Needs curl, jq and redis-cli. Run this once for each release. Never change an existing recording.
set -euo pipefail
# shellcheck source=tests/it/pins/recording.sh
source "$(dirname "${BASH_SOURCE[0]}")/recording.sh"

recording=$(new_recording releases)
post counter/add '{"name":"hits","amount":5}'
refused compare_failed post counter/compare_and_set '{"name":"hits","expect":1,"value":2}'
post register/set '{"text":"hello"}'
post exchange/add_stock '{"name":"A","price":1250,"quantity":9}'
post jobs/submit '{"queue":"mails","payload":"to ada"}'
post chat/login '{"name":"ada","device":"phone","create":true}'
quorate cluster set max-state-size 1GiB
quorate cluster set principal-share 50%
quorate cluster set remove-after 2h
quorate cluster set cluster-name recorded
coordinate stored
work stored
schedule stored
limit stored
revise stored
quorate backup create backups --json | state >expected/snapshot
quorate export --from backups >expected/export
quorate node secret --data d1 >expected/secret
soon grep -qa "$(seq -s , 1000)" d1/state/values

quorate token create reader --allow '*=read' >/dev/null
quorate token create --server >/dev/null
quorate cluster set target-size 1
quorate cluster set event-retention 1m
quorate cluster set idempotency-ttl 30d
post counter/add '{"name":"hits","amount":6}'
post register/append '{"text":" world"}'
post exchange/order '{"stock":"A","side":"buy","quantity":2,"client":"ada"}'
refused '"refusal"' post exchange/order '{"stock":"A","side":"buy","quantity":99,"client":"ada"}'
post jobs/submit '{"queue":"mails","payload":"to bob"}'
refused logged_in post chat/login '{"name":"bob","device":"phone","create":true}'
coordinate logged
work logged
schedule logged
limit logged
revise logged
request v1/status | state >expected/log
kill -KILL "$server"
wait
quorate recover plan d1 --json | state | cmp - expected/log || die "the server logged a tick just before its end; run this again"
tar czf "$recording" d1 backups expected
