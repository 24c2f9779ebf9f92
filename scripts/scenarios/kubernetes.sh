#!/usr/bin/env bash
# Installs the Helm chart in a real API server, and runs its pods with runc. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario kubernetes "$@"
