#!/usr/bin/env bash
# Installs, upgrades, removes and purges the Debian package while a server runs.
#
# Usage: scripts/scenarios/deb.sh BINARY
#
# It changes nothing on this machine: dpkg runs in a copy-on-write overlay of the root directory, with
# its own mounts, network and processes. systemd does not run there, so `systemctl` only records its
# arguments.
#
# Needs root on Debian or Ubuntu, ip, and what scripts/deb.sh needs. Exit code 0: all checks passed.
set -euo pipefail

ok() { echo "  ok  $*"; }
die() { echo "deb.sh: $*" >&2 && exit 1; }

# enter DIR: mounts the overlay, copies the packages from DIR into it, and runs the checks there.
enter() {
    local layers=$1/layers root=$1/layers/root
    mkdir "$layers"
    mount -t tmpfs layers "$layers"
    mkdir "$layers"/{upper,work,root}
    mount -t overlay overlay -o "lowerdir=/,upperdir=$layers/upper,workdir=$layers/work" "$root"
    mount -t proc proc "$root/proc"
    mount -t tmpfs run "$root/run"
    mount -t tmpfs dev "$root/dev"
    touch "$root"/dev/{null,urandom}
    mount --bind /dev/null "$root/dev/null"
    mount --bind /dev/urandom "$root/dev/urandom"
    cp "$1"/*.deb "$root/run"
    ip link set lo up
    env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot "$root" bash -euo pipefail -c "$(declare -f); check"
}

# Container images tell dpkg to leave out man pages and documents.
package() { dpkg --no-triggers --path-include='*' "$@"; }
as_quorate() { setpriv --reuid quorate --regid quorate --clear-groups "$@"; }
client() { quorate client --servers http://127.0.0.1:8001 --timeout 60s "$@"; }

check() {
    local file units server before flags=(--name S1 --data /var/lib/quorate --listen 127.0.0.1:8001 --peer-listen 127.0.0.1:9001)
    cd /
    mkdir -p /run/systemd/system
    printf '#!/bin/sh\necho "$*" >>/run/systemctl\n' >/run/recorder
    install /run/recorder /usr/bin/systemctl
    # The overlay also shows a Quorate that is installed on this machine.
    package --purge quorate >/dev/null 2>&1
    rm -rf /var/lib/quorate
    : >/run/systemctl

    package --install /run/quorate_*-1_*.deb
    [[ $(dpkg-query --show --showformat '${Depends}' quorate) == *libc6* ]] || die "the package does not depend on libc6"
    for file in man/man1/quorate{,-server}.1.gz bash-completion/completions/quorate zsh/vendor-completions/_quorate \
        fish/vendor_completions.d/quorate.fish doc/quorate/{copyright,LICENSE-{APACHE,THIRD-PARTY},examples/quorate.toml,docs/book/src/operations/deploying.md}; do
        [[ -s /usr/share/$file ]] || die "/usr/share/$file is missing"
    done
    units=(/usr/lib/systemd/system/quorate{,-node,-lfd,-gfd,-rm}.service)
    for file in "${units[@]}"; do
        grep -q '^ExecStart=/usr/bin/quorate ' "$file" || die "$file does not start /usr/bin/quorate"
    done
    [[ $(stat -c %U:%G:%a /var/lib/quorate) == quorate:quorate:700 ]] || die "wrong owner or mode: $(ls -ld /var/lib/quorate)"
    [[ $(sort -u /run/systemctl) == daemon-reload ]] || die "the installation ran systemctl $(</run/systemctl)"
    ok "installed the program, its user, units, man pages and completions; started nothing"

    as_quorate quorate cluster init "${flags[@]}" >/dev/null
    as_quorate quorate server "${flags[@]}" 2>/run/server.log &
    [[ $(client add 5) == 5 ]] || die "the server does not work: $(</run/server.log)"
    server=$(pidof quorate)
    mkdir -p /etc/systemd/system/multi-user.target.wants
    ln -sf "${units[0]}" /etc/systemd/system/multi-user.target.wants/

    package --install /run/quorate_*-2_*.deb
    [[ $(dpkg-query --show --showformat '${Version}' quorate) == *-2 ]] || die "the package was not upgraded"
    [[ $(sort -u /run/systemctl) == daemon-reload ]] || die "the upgrade ran systemctl $(</run/systemctl)"
    [[ $(readlink "/proc/$server/exe") == '/usr/bin/quorate (deleted)' ]] || die "the old server no longer runs"
    [[ $(client add 1) == 6 ]] || die "the server does not work after the upgrade"
    ok "upgraded; the old server still serves"

    kill "$server"
    wait
    before=$(find /var/lib/quorate -type f -exec cksum {} + | sort)
    package --remove quorate
    for file in "${units[@]}"; do
        grep -qE "^stop( .*)? ${file##*/}( |$)" /run/systemctl || die "the removal did not stop ${file##*/}"
    done
    package --purge quorate
    for file in /usr/bin/quorate "${units[@]}" /usr/share/man/man1/quorate.1.gz /etc/needrestart/conf.d/quorate.conf \
        /etc/systemd/system/multi-user.target.wants/quorate.service; do
        [[ ! -e $file && ! -L $file ]] || die "$file is left after the purge"
    done
    [[ $(find /var/lib/quorate -type f -exec cksum {} + | sort) == "$before" ]] || die "the purge changed the data"
    ok "removed and purged; the data is unchanged"

    package --install /run/quorate_*-2_*.deb
    as_quorate quorate server "${flags[@]}" 2>/run/server.log &
    [[ $(client get) == 6 ]] || die "the counter is lost: $(</run/server.log)"
    ok "installed again; the counter is still 6"
}

[[ $# == 1 && $1 != -* ]] || { echo "usage: scripts/scenarios/deb.sh BINARY" >&2 && exit 2; }
((EUID == 0)) || die "mounting the overlay needs root"
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
# These options only save time.
strip -o "$dir/quorate" "$1"
for revision in 1 2; do
    "$(dirname "${BASH_SOURCE[0]}")/../deb.sh" "$dir/quorate" "$dir" --deb-revision "$revision" --fast --compress-system -Z gz
done
unshare --mount --net --pid --fork --kill-child bash -euo pipefail -c "$(declare -f); enter \"\$1\"" bash "$dir"
