#!/usr/bin/env bash
# Checks the log, the doctor and the metric of a server whose --http-cert expires.
#
# Needs openssl and a C compiler.
# Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

cc -shared -fPIC -o faults.so "$ROOT/scripts/lib/faults.c"

# issue DAYS: writes a certificate that is valid for that long.
issue() {
    openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -days "$1" -subj /CN=operator \
        -addext "subjectAltName=IP:$HOST" 2>>openssl.log
}
has_metric() {
    local end && end=$(date +%s --date "$(openssl x509 -in cert.pem -noout -enddate | cut -d= -f2)")
    QUORATE_CA=cert.pem prints "quorate_http_certificate_expiry_timestamp_seconds $end" request 1 metrics
}

step "1. A certificate that expires soon"
new_cluster 1 --tls
kill_now S1.pid
issue 1
serve 1 --http-cert cert.pem --http-key key.pem
soon grep 'HTTP certificate expires soon' S1.log
soon prints 'S1: it expires in' quorate doctor
has_metric

step "2. A certificate that has expired"
kill_now S1.pid
LD_PRELOAD=$PWD/faults.so AHEAD_SECS=$((2 * 24 * 3600)) serve 1 --http-cert cert.pem --http-key key.pem
soon grep 'HTTP certificate has expired' S1.log
soon prints 'S1: it expired' quorate doctor

step "3. A new certificate"
issue 90
soon has_metric
quorate doctor >doctor.txt || grep -q '\]$' doctor.txt
! grep http_certificate doctor.txt || die "the finding remains"
