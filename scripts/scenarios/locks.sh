#!/usr/bin/env bash
# Kills, pauses and cuts off primaries and the holders of a lock. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario locks "$@"
