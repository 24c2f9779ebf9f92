#!/usr/bin/env bash
# Schedules backups to an S3 server, and kills the primary in the middle of one.
#
# Needs moto: pip install 'moto[server]'.
# Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

python3 -c 'import moto' || die "this scenario needs moto: pip install 'moto[server]'"
export AWS_ENDPOINT=http://$HOST:5000 AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=not-for-the-state
export AWS_ENDPOINT_URL=$AWS_ENDPOINT AWS_ENDPOINT_URL_S3=$AWS_ENDPOINT AWS_EC2_METADATA_DISABLED=true

# Prints the numbers of the scheduled runs that have a complete backup.
runs() { quorate backup list --json 2>/dev/null | grep -oP '"run":\K[0-9]+'; }
has_two_after() { local all && mapfile -t all < <(runs) && ((${#all[@]} == 2 && all[0] > $1)); }
is_writing() { grep 'backup ' "S$1.log" | tail -n 1 | grep 'backup started'; }

step "1. Schedule backups"
new_cluster 3
refused 'Connection refused' quorate backup schedule --every 1s --to s3://bucket/quorate
launch s3.pid s3.log python3 -m moto.server --host "$HOST" --port 5000
soon curl -f -X PUT "$AWS_ENDPOINT/bucket"
refused 'Check that the bucket exists' quorate backup create s3://missing/quorate
refused 'Check that the bucket exists' quorate backup schedule --every 1s --to s3://missing/quorate
refused 'no complete backup' quorate backup list s3://bucket/quorate
manual=$(quorate backup create s3://bucket/quorate)
start_load
quorate backup schedule --every 1s --to s3://bucket/quorate --keep 2
soon has_two_after 1
ok "older backups are deleted"

step "2. Let S3 hang, and kill the server that writes a backup"
# S3 may also hang during a deletion. Then this tries again.
hang_in_backup() {
    signal CONT s3.pid
    sleep "0.$((RANDOM % 9))"
    signal STOP s3.pid
    holder=$(leader) && wait_until 3 is_writing "$holder"
}
soon hang_in_backup
load_continues
ok "writes continue while S3 hangs"
kill_now "S$holder.pid"
run=$(grep -oP 'backup started.* run=\K[0-9]+' "S$holder.log" | tail -n 1)
signal CONT s3.pid
soon has_two_after "$run"
ok "another server has continued after run $run"
check_load

step "3. Restore"
survivor=$(leader)
request "$survivor" metrics | grep '^quorate_backup_size_bytes [1-9]'
kill_now S1.pid && kill_now S2.pid && kill_now S3.pid
! grep -rq "$AWS_SECRET_ACCESS_KEY" d? S?.log || die "the secret is in a data directory or a log"
quorate backup verify "$manual"
rm -r d1
as_server 1 quorate cluster restore s3://bucket/quorate
serve 1
(($(quorate client get) > 0)) || die "the restored cluster has no adds"
prints never quorate backup schedule
