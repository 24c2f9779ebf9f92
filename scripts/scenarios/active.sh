#!/usr/bin/env bash
# Kills servers of a cluster in active mode, where any server serves clients. S2 is killed and
# recovers, then S2 and S3 are killed, and the last server continues to work.
#
# Exit codes: 0 passed, 1 failed. Needs curl, and the default ports of `quorate dev`.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/lib/scenario.sh
source scripts/lib/scenario.sh

step "1. Start the manager, the detectors and three servers"
start_show_cluster active

step "2. Start three clients"
start_clients

step "3. Kill S2"
refresh_pids
kill_now "$(pid_file S2)"
go_on 'the clients continue'
comes_back S2

step "4. Kill S2 again, and keep it down"
kill_and_hold S2
wait_until 30 voters_are S1 S3 W || die "the manager has not repaired the cluster within 30 s"
go_on "the voters are S1 S3 W"

step "5. Kill S3, and keep it down"
kill_and_hold S3
wait_until 30 voters_are S1 W || die "the manager has not repaired the cluster within 30 s"
go_on "S1 continues alone, with the vote of the witness"

step "6. Start both again"
for name in S2 S3; do request_lfd "$name" launch || die "$(lfd_of "$name") does not answer"; done
wait_until 30 voters_are S1 S2 S3 || die "not all three servers vote again within 30 s"
go_on 'S1 S2 S3 vote again'

step "7. Check that nothing was lost or done twice"
check_clients
check_replicas
print_duration
