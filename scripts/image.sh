#!/usr/bin/env bash
# Builds the minimal image of deploy/Containerfile from a binary that is already built.
#
# Usage: scripts/image.sh BINARY TAG            builds the image TAG with Podman, and pulls nothing
#        scripts/image.sh --files BINARY DIR    only writes the image's files to the new directory DIR
#
# The image gets this machine's C library and CA certificates. That needs glibc 2.34 or later, which
# resolves names without further files. A binary for Arm on another processor gets the C library of
# Debian's cross compiler. Exit codes: 0 done, 1 failed, 2 usage.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=scripts/lib/glibc.sh
source "$root/scripts/lib/glibc.sh"
readonly CERTIFICATES=/etc/ssl/certs/ca-certificates.crt

fail() { echo "image.sh: $*" >&2 && exit 1; }

is_native() { [[ $(machine_of "$1") == "$(uname -m)" ]]; }

# write_files BINARY DIR
write_files() {
    local files=$2/root glibc libraries library notice
    [[ -f $1 && -x $1 ]] || fail "$1 is not a program; build it with: cargo build --profile dist"
    [[ -f $CERTIFICATES ]] || fail "$CERTIFICATES is missing; install the package ca-certificates"
    glibc=$(getconf GNU_LIBC_VERSION)
    printf '%s\n' 'glibc 2.34' "$glibc" | sort -CV || fail "this machine has $glibc, but the image needs 2.34"
    umask 022
    mkdir "$2" "$2/empty"
    install -D "$1" "$files/usr/local/bin/quorate"
    if is_native "$1"; then
        libraries=$(ldd "$1" | grep -o '/[^ ]*')
        for library in $libraries; do install -D "$library" "$files$library"; done
    else
        libraries=$(objdump -p "$1" | awk '$1 == "NEEDED" { print $2 }')
        for library in ld-linux-aarch64.so.1 $libraries; do
            install -D "/usr/aarch64-linux-gnu/lib/$library" "$files/lib/$library"
        done
    fi
    install -D -m 644 "$CERTIFICATES" "$files$CERTIFICATES"
    install -D -m 644 -t "$files/usr/share/doc/quorate" "$root"/LICENSE-*
    for notice in /usr/share/doc/{libc6,libgcc-s1,ca-certificates}/copyright; do
        [[ ! -f $notice ]] || install -D -m 644 "$notice" "$files$notice"
    done
    mkdir -p "$files"/var/{lib,backups}
    echo 'quorate:x:10001:10001::/var/lib/quorate:/sbin/nologin' >"$files/etc/passwd"
    echo 'quorate:x:10001:' >"$files/etc/group"
    echo 'hosts: files dns' >"$files/etc/nsswitch.conf"
}

if [[ $# == 3 && $1 == --files ]]; then
    write_files "$2" "$3"
elif [[ $# == 2 && $1 != -* ]]; then
    command -v podman >/dev/null || fail "podman is missing"
    context=$(mktemp -d)
    trap 'rm -rf "$context"' EXIT
    write_files "$1" "$context/image"
    platform=()
    is_native "$1" || platform=(--platform linux/arm64)
    # The files replace the stage that compiles. Only Docker's format has health checks.
    { printf 'FROM scratch AS build\nCOPY image /image\n' && sed -n '/^FROM scratch AS minimal/,/^CMD/p' "$root/deploy/Containerfile"; } |
        podman build "${platform[@]}" --quiet --format docker --pull=never --layers=false --tag "$2" --file - "$context"
else
    sed -n '4,5s/^# //p' "${BASH_SOURCE[0]}" >&2
    exit 2
fi
