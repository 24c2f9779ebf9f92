#!/usr/bin/env bash
# Causes faults, and checks that `quorate doctor` finds each of them, and none in a healthy cluster.
#
# Needs a C compiler.
# Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

next=$(next_version)
cc -shared -fPIC -o faults.so "$ROOT/scripts/lib/faults.c"

# reports TEXT…: succeeds if the doctor exits with 1, and prints each text.
reports() {
    local text status=0
    quorate doctor >doctor.txt || status=$?
    for text; do prints "$text" cat doctor.txt || return; done
    ((status == 1))
}
finds() {
    soon reports "$@"
    ok "found $*"
}
# The disk and the limits of this machine are not under test.
is_healthy() {
    quorate doctor >doctor.txt ||
        { grep -q '\]$' doctor.txt && ! grep '\]$' doctor.txt | grep -v -e slow_disk -e low_resources -e low_memory; }
}

step "1. A new server, and the fixes that the doctor prints"
export QUORATE_GFD=$HOST:8101
new_cluster 1
finds '[not_settled]' '[no_detector]' '[no_backup]'
quorate cluster set target-size 1
quorate backup schedule --every 1h --to backups
launch gfd.pid gfd.log quorate gfd --listen "$QUORATE_GFD"
finds '[no_manager]' 'no local fault detector'
as_server 1 launch lfd.pid lfd.log quorate lfd --name LFD1 --listen "$HOST:8201" --adopt-only -- server
launch rm.pid rm.log quorate rm --listen "$HOST:8102"
soon is_healthy
ok "the findings are gone"
prints 'quorate_clock_ahead_ms 0' request 1 metrics
request 1 metrics | grep '^quorate_memory_bytes [1-9]'
quorate cluster set max-state-size 1
finds '[state_size]'
prints 'quorate_state_size_limit_bytes 1' request 1 metrics
quorate cluster set max-state-size off
kill_now rm.pid && kill_now lfd.pid

step "2. A second server with a wrong clock, a slow disk, low limits and another program"
(
    ulimit -n 400
    rm -rf d2
    LD_PRELOAD=$PWD/faults.so AHEAD_SECS=5 SYNC_MS=60 PROGRAM=$next \
        serve 2 --join "$HOST:9001" --heartbeat 90ms
)
until_ready 2
promote 2
rm -r backups && touch backups
finds '[clock_offset]' 'S2: the 99th percentile of fsync' 'file descriptors are free' '[mixed_versions]' \
    '[two_voters]' '[timeouts]' '[backup_destination]'
refused 'no: ' quorate cluster safe-to-stop S2

step "3. A server that is down, and a disk that is nearly full"
kill_now S1.pid && kill_now S2.pid
serve 1 --disk-reserve 1000000GB
finds '[no_primary]' 'without S2' 'from S1 to S2' 'writes stop at'
kill_now S1.pid

step "4. An upgrade to a service that is not deterministic"
PROGRAM=$next serve 1
PROGRAM=$next serve 2
finds '[not_finalized]'
soon quorate cluster upgrade finalize
soon request 1 v1/novelty/diverge --fail -d '{}'
finds '[hashes_differ]'

step "5. Three different hashes, which the manager only reports"
PROGRAM=$next new_cluster 3
launch gfd.pid gfd.log quorate gfd --listen "$QUORATE_GFD"
for n in 1 2 3; do
    as_server "$n" launch "lfd$n.pid" lfd.log quorate lfd --name "LFD$n" --listen "$HOST:820$n" --adopt-only -- server
done
launch rm.pid rm.log quorate rm --listen "$HOST:8102"
quorate cluster set checkpoint-interval 100ms
quorate cluster set stabilization 100ms
soon prints '"settled":true' quorate cluster status --json
soon request 1 v1/novelty/diverge --fail -d '{}'
for n in 1 2 3; do soon prints 'quorate_state_differs 1' request "$n" metrics; done
soon prints 'unsettled: state hashes differ' quorate cluster status
soon prints 'state hashes differ' quorate rm explain --rm "$HOST:8102"
finds '[hashes_differ]' 'none has a majority'
soon prints '"repaired":true' quorate cluster status --json
prints '"voters":["S1","S2","S3"]' quorate cluster status --json
unset QUORATE_GFD

step "6. Backups on the disk of each host, and a server with a wrong address of S3"
export AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=dummy AWS_EC2_METADATA_DISABLED=true AWS_ENDPOINT=$HOST:1
export AWS_ENDPOINT_URL=$AWS_ENDPOINT AWS_ENDPOINT_URL_S3=$AWS_ENDPOINT
mkdir host1 host2
# So each server has another directory at the path of its descriptor 7.
new_cluster 1 7<host1
join 2 7<host2
quorate backup schedule --every 1h --to /proc/self/fd/7/backups
finds '[backup_missing]' 'S2: it is not in'
! grep 'S1: it is not in' doctor.txt || die "S1 has the backup"
refused 'must be a URL' quorate backup schedule --every 1h --to s3://bucket/x
refused 'must be a URL' quorate backup list s3://bucket/x
! grep panicked S?.log || die "a server has panicked"

step "7. A slow network, and a firewall that blocks one direction"
export QUORATE_HEARTBEAT=250ms QUORATE_ELECTION_TIMEOUT=750ms
new_cluster 1
join 2
LD_PRELOAD=$PWD/faults.so BLOCKED_PORT=9002 join 3
finds '[unreachable]' 'from S3 to S2'
! grep 'cluster remove' doctor.txt || die "the doctor offers to remove a server that runs"
kill_now S3.pid
LD_PRELOAD=$PWD/faults.so SEND_MS=40 serve 3 --heartbeat 50ms --election-timeout 150ms
finds '[timeouts]' 'a round trip from S3 to S1'

step "8. A name server that hangs delays neither the doctor nor a stop"
without_names() { LD_PRELOAD=$PWD/faults.so LOOKUP_SECS=600 "$@"; }
without_names refused 'lost.invalid' timeout 60 quorate doctor --servers lost.invalid:8001 --timeout 1s
without_names serve 4 --join lost.invalid:9001
soon grep 'join failed' S4.log
signal TERM S4.pid
soon is_gone S4.pid
! grep 'shutdown timed out' S4.log || die "S4 has waited for the name server"

step "9. A certificate that the server cannot renew, and an old backup"
new_cluster 1 --tls
quorate backup create manual
kill_now S1.pid
mkdir d1/secrets.tmp
LD_PRELOAD=$PWD/faults.so AHEAD_SECS=$((25 * 24 * 3600)) serve 1
finds '[certificate]' 'minutes old'
stop_all 30 S1.pid

step "10. Directories of stopped servers"
before=$(tar c d1 | sha256sum)
quorate doctor --offline d1
[[ $(tar c d1 | sha256sum) == "$before" ]] || die "the doctor has changed d1"
for file in identity.json log/00000000000000000001.wal; do
    rm -rf damaged && cp -a d1 damaged
    printf '\377\377' | dd of="damaged/$file" bs=1 seek=24 conv=notrunc status=none
    refused '[damaged]' quorate doctor --offline damaged
done
for part in 'log/00000000000000000001.wal' 'state/slabs/*'; do
    rm -rf damaged && cp -a d1 damaged
    compgen -G "damaged/$part" | xargs truncate --size 0
    refused '[damaged]' quorate doctor --offline damaged
done
