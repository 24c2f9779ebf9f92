#!/usr/bin/env bash
# Schedules backups to S3, and kills the primary in the middle of one. See --help.
# shellcheck source=scripts/lib/harness.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario backup-s3 "$@"
