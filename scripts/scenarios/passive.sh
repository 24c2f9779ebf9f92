#!/usr/bin/env bash
# Kills servers of a cluster in passive mode, where only the primary serves clients. The primary is
# killed, and the clients find the new one. The old primary returns as a backup. Then both backups
# are killed, and the last server continues to work.
#
# Exit codes: 0 passed, 1 failed. Needs curl, and the default ports of `quorate dev`.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/lib/scenario.sh
source scripts/lib/scenario.sh

step "1. Start the manager, the detectors and three servers"
start_show_cluster passive
[[ $(cluster_field mode) == passive ]] || die "the mode is $(cluster_field mode)"

step "2. Start three clients"
start_clients

first=$(primary)
step "3. Kill the primary, $first"
kill_and_hold "$first"
wait_until 20 other_primary "$first" || die "no other server has become the primary"
second=$(primary)
go_on "the clients have found the new primary, $second"

step "4. Start $first again; it becomes a backup"
request_lfd "$first" launch || die "$(lfd_of "$first") does not answer"
comes_back "$first"
[[ $(primary) == "$second" ]] || die "the primary is $(primary) now"
status=$(curl -s -o /dev/null -w '%{http_code}' --noproxy '*' "$(url "$first")/v1/counter/get")
[[ $status == 421 ]] || die "$first answers a client with $status instead of 421"
ok "$first redirects clients to $second (421)"

step "5. Kill $first again, and keep it down"
kill_and_hold "$first"
for third in S1 S2 S3; do [[ $third == "$first" || $third == "$second" ]] || break; done
mapfile -t left < <(printf '%s\n' "$second" "$third" | sort)
wait_until 30 voters_are "${left[@]}" W || die "the manager has not repaired the cluster within 30 s"
go_on "the voters are ${left[*]} W"

step "6. Kill the second backup, $third"
kill_and_hold "$third"
wait_until 30 voters_are "$second" W || die "the manager has not repaired the cluster within 30 s"
go_on "$second continues alone, with the vote of the witness"

step "7. Start both again"
for name in "$first" "$third"; do request_lfd "$name" launch || die "$(lfd_of "$name") does not answer"; done
wait_until 30 voters_are S1 S2 S3 || die "not all three servers vote again within 30 s"
go_on 'S1 S2 S3 vote again'

step "8. Check that nothing was lost or done twice"
check_clients
check_replicas
print_duration
