#!/usr/bin/env bash
# Runs the commands of deploy/compose.yaml without a container engine. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
program=$(example scenario) && exec "$program" compose "$@"
