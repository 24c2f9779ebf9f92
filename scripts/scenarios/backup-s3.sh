#!/usr/bin/env bash
# Schedules backups to S3, and kills the primary in the middle of one. See --help.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
harness quick scenario backup-s3 "$@"
