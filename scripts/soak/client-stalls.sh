#!/usr/bin/env bash
# Measures how long a restarting proxy and a hung server delay each client: client-stalls.sh [CLIENT…]
#
# Calls and watches must continue within 0.5 s after a proxy's hiccup, while the members are firewalled.
# Watches, long polls, idle workers, and waits for a lock, a leader or a job must leave a hung server
# within 3 s. Run it on an idle machine. QUORATE_TEST_ROUNDS (3) repeats the cases. The clients, their
# needs and QUORATE_BIN are as for clients.sh.
#
# Exit code 0: all clients kept the limits.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"

rounds=${QUORATE_TEST_ROUNDS:-3}
[[ $rounds =~ ^[1-9][0-9]*$ ]] || usage "QUORATE_TEST_ROUNDS must be a positive number"
if (($#)); then QUORATE_TEST_CLIENTS=$(IFS=, && echo "$*"); fi
export QUORATE_TEST_CLIENTS QUORATE_TEST_TIMED=1

example driver >/dev/null
for ((round = 0; round < rounds; round++)); do
    integration_test quick --ignored --test-threads 1 clients::{addresses::in_a_hiccup,hung::}
done
