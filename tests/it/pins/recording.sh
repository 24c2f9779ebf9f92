# shellcheck shell=bash
# What record.sh, record-archive.sh and record-service.sh share. It starts a secured server in a temporary
# directory, and has functions that write each kind of data.

# shellcheck source=scripts/lib/process.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../../scripts/lib/process.sh"

(($# == 0)) || die "this script takes no arguments"
BUILD_PROFILE=quick build_quorate
BIN=$(realpath "$BIN") HOST=127.0.0.77 dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill -KILL; rm -rf "$dir"' EXIT
cd "$dir" || exit

quorate() { QUORATE_SERVERS=$HOST:8001 QUORATE_CA=d1/ca.pem QUORATE_TOKEN_FILE=d1/admin.token "$BIN" "$@"; }
request() { curl -sS --noproxy '*' --cacert d1/ca.pem --oauth2-bearer "$(<d1/admin.token)" "${@:2}" "https://$HOST:8001/$1"; }
# prints TEXT COMMAND…
prints() { [[ $("${@:2}" 2>&1) == *"$1"* ]]; }
refused() { prints "$@" || die "'${*:2}' should fail with '$1'"; }
soon() {
    for _ in {1..600}; do if "$@" &>/dev/null; then return; else sleep 0.1; fi; done
    die "still failing after a minute: $*"
}
state() { jq -r '.servers[0] // .backup.manifest // . | {revision, state_hash} | tojson[1:-1]'; }

# new_recording FOLDER: prints the path of this version's recording, which must not exist yet.
new_recording() {
    local path
    path=$ROOT/tests/it/pins/$1/v$(quorate -V | cut -d ' ' -f 2).tar.gz
    [[ ! -e $path ]] || die "$path exists already"
    say "$path"
}

mkdir expected
identity=(--name S1 --data d1 --listen "$HOST:8001" --peer-listen "$HOST:9001")
"$BIN" cluster init "${identity[@]}" --tls
"$BIN" server "${identity[@]}" --redis-listen "$HOST:6379" &
# shellcheck disable=SC2034 # for the scripts that source this file
server=$!
soon request readyz --fail
# The longest TTL of a session or a lease. TTLs count only the time in which the cluster runs.
DAY=86400000
# The longest TTL of a key. It also counts the time since the recording, so only its deadline stays the same.
DECADE=315360000000
session=$(request v1/sessions -d '{"name":"ada","ttl_ms":'$DAY'}' | jq -e .session)

# post PATH JSON [CURL OPTION…]: sends a command in the session, and prints its reply.
post() {
    echo >>sent
    request "v1/$1" -d "$2" -H "Quorate-Session: $session" -H "Quorate-Sequence: $(wc -l <sent)" --fail-with-body "${@:3}" && echo
}
# redis COMMAND…: sends each argument as a command, on one connection.
redis() {
    local replies
    replies=$(say "$@" | REDISCLI_AUTH=$(<d1/admin.token) redis-cli -h "$HOST" --tls --cacert d1/ca.pem --no-raw)
    [[ $replies != *'(error)'* ]] || die "a Redis command failed: $replies"
}
# expect PATH TEXT: checks that the answer to a query contains TEXT, and records that for later builds.
expect() {
    prints "$2" request "v1/$1" --max-time 1 || die "$1 does not give $2"
    say "$1 $2" >>expected/answers
}
is_expired() { prints '"exists":false' request "v1/keys/get?counter=$1"; }

# coordinate NAME: writes the data that cluster version 3 has added, under names that begin with NAME.
coordinate() {
    local lease token large
    lease=$(post locks/create_lease '{"ttl_ms":'$DAY'}' | jq -e .lease)
    token=$(post locks/acquire '{"name":"'"$1"'","lease":'"$lease"',"value":"ada"}' | jq -e .token)
    post locks/acquire '{"name":"'"$1"'","ttl_ms":'$DAY',"wait_ms":'$DAY',"value":"bob"}'
    post counter/add '{"name":"'"$1"'/fenced","amount":1}' -H "Quorate-Fence: $token"
    post keys/set '{"register":"'"$1"'/leased","value":"here","lease":'"$lease"'}'
    post keys/transaction '{"then":[{"add":{"counter":"'"$1"'/timed","amount":3,"max":5,"ttl_ms":'$DECADE'}}]}'
    post keys/set '{"counter":"'"$1"'/expired","value":1,"ttl_ms":100}'
    soon is_expired "$1/expired"
    post limits/take '{"name":"'"$1"'","rate":1,"per_ms":'$DAY',"burst":9,"amount":2}'
    large=$(seq -s , 1000)
    post register/set '{"name":"'"$1"'/large","text":"'"$large"'"}' >/dev/null
    redis "SET $1/binary \"\\x00\\xff\" PX $DECADE" "EVAL 'return redis.call(\"INCR\", KEYS[1])' 1 $1/scripted" \
        'SELECT 1' MULTI "SET \"$1\\xff\" $large" "INCRBY $1 7" EXEC

    expect "locks/held?token=$token" '"held":true'
    expect "locks/show?name=$1" '"value":"bob"'
    expect "keys/get?register=$1/leased" "\"lease\":$lease"
    expect "keys/ttl?counter=$1/timed" '"deadline":31536'
    expect "limits/get?name=$1" '"full_in_ms":172'
    expect "register/get?name=$1/large" "\"$large\""
    expect "keys/get?register=$1/binary" '"base64":"AP8="'
    expect "counter/get?name=$1/scripted" '"value":1,'
    expect "watch?service=counter&topic=$1/expired&from=0" '"expired":true'
}

# work NAME: writes the data that cluster version 4 has added, under names that begin with NAME.
work() {
    local job member token
    job=$(post quorate-queues/submit '{"queue":"'"$1"'","payload":"report","unique":"monday"}' | jq -e .id)
    member=$(post jobs/join '{"queue":"'"$1"'","worker":"W1","lease_ms":3600000}' | jq -e .member)
    token=$(post jobs/claim '{"member":'"$member"'}' | jq -e .job.token)
    post batch '[{"quorate-queues":{"pause":{"queue":"'"$1"'"}}},
        {"jobs":{"submit":{"queue":"'"$1"'","payload":"next","key":"ada"}}}]' -H 'Quorate-Atomic: true' -H "Quorate-Fence: $token"
    refused '"index":0' post batch '[{"jobs":{"retry":{"id":'"$job"'}}}]' -H 'Quorate-Atomic: true'
    quorate token create "$1" --allow '*=read' >/dev/null
    quorate token rotate "$1" --grace 90d >/dev/null
    post keys/set '{"counter":"'"$1"'/postponed","value":1,"ttl_ms":3600000}'
    post keys/set '{"counter":"'"$1"'/postponed","value":2,"ttl_ms":'$DECADE'}'

    expect "keys/ttl?counter=$1/postponed" '"deadline":31536'
    expect "quorate-queues/find?queue=$1&unique=monday" "\"id\":$job"
    expect "jobs/status?id=$job" '"fence":true'
    expect "jobs/queues?prefix=$1" '"paused":true'
}

# schedule NAME: writes the data that cluster version 5 has added, under names that begin with NAME.
schedule() {
    local queue=$1-taken job member token
    quorate jobs schedule add "$1" --cron '0 3 29 2 *' --tz Europe/Berlin --queue "$queue" leap
    job=$(post queues/enqueue '{"queue":"'"$queue"'","payload":"sync","attempts":1,"max_backoff_ms":60000}' | jq -e .id)
    post queues/enqueue '{"queue":"'"$queue"'","payload":"sync","unique":"once","unique_while_pending":true}'
    member=$(post jobs/join '{"queue":"'"$queue"'","worker":"W2","lease_ms":3600000}' | jq -e .member)
    token=$(post queues/take '{"queue":"'"$queue"'","member":'"$member"',"count":2}' | jq -e '.jobs[0].token')
    post queues/fail '{"queue":"'"$queue"'","id":'"$job"',"token":'"$token"',"error":"no disk","traceback":"line 7"}'
    for _ in 1 2; do
        post batch '[{"counter":{"add":{"name":"'"$1"'/once","amount":4}}}]' -H 'Quorate-Atomic: true' -H "Quorate-Idempotency-Key: $1"
    done

    expect "schedules/list?queue=$queue" Europe/Berlin
    expect "jobs/result?id=$job" 'line 7'
    expect "queues/find?queue=$queue&unique=once" "\"id\":$((job + 1))"
    expect "counter/get?name=$1/once" '"value":4,'
}

# limit NAME: writes the data that cluster version 6 has added, under names that begin with NAME.
limit() {
    local queue=$1-limited job
    quorate jobs limit --queue "$queue" --rate 100/m
    quorate jobs limit --queue "$queue" --rate 7/m --per-key
    job=$(quorate jobs submit --queue "$queue" --at-most-once charge)
    quorate jobs schedule run "$1"
    quorate token update "$1" --allow "counter:$1/*=write"
    for _ in 1 2; do
        post counter/add '{"name":"'"$1"'/single","amount":3}' -H "Idempotency-Key: $1-single"
    done

    expect "jobs/status?id=$job" '"at_most_once":true'
    expect "jobs/queues?prefix=$queue" '"rate":7'
    expect cluster/tokens "counter:$1/*=write"
    expect "counter/get?name=$1/single" '"value":3,'
}

# revise NAME: writes the data that cluster version 7 has added, under names that begin with NAME.
revise() {
    local key=$1/revised queue=$1-cancelled first second job
    first=$(post kv/set '{"key":"'"$key"'","value":"a","ttl_ms":'$DECADE'}' | jq -e .mod_revision)
    second=$(post kv/set '{"key":"'"$key"'","value":"b","if_revision":'"$first"',"keep_ttl":true}' | jq -e .mod_revision)
    refused compare_failed post kv/delete '{"key":"'"$key"'","if_revision":'"$first"'}'
    refused wrong_kind post counter/add '{"name":"'"$key"'","amount":1}'
    post kv/set '{"key":"'"$1"'/doomed/a","value":"1"}'
    post kv/delete_prefix '{"prefix":"'"$1"'/doomed/"}'
    job=$(quorate jobs submit --queue "$queue" --unique report first)
    post queues/cancel '{"queue":"'"$queue"'","id":'"$job"',"state":"ready"}'

    expect "kv/get?key=$key" "\"mod_revision\":$second"
    expect "keys/ttl?register=$key" '"deadline":31536'
    expect "keys/get?counter=$1/doomed/a" '"exists":false'
    expect "queues/find?queue=$queue&unique=report" '"id":null'
}
