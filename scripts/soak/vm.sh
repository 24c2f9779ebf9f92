#!/usr/bin/env bash
# Runs Quorate under a real systemd or a real kubelet, in a Debian guest that qemu emulates.
#
# Usage: scripts/soak/vm.sh systemd|kubernetes
#
# Both begin with the last release, and upgrade it. QUORATE_BIN and QUORATE_RELEASE_BIN name the two
# programs; by default it builds them. The guest is built once, in target/vm, and has no route beyond
# this machine. The kubelet runs only inside it.
#
# Needs root on x86-64, and Debian's qemu-system-x86, mmdebstrap, openssh-client, iproute2 and podman.
# `systemd` also needs cargo-deb. For `kubernetes`, and for the guest, it installs Kubernetes, etcd,
# CoreDNS and Helm from conda-forge, with micromamba. Exit codes: 0 passed, 1 failed, 2 usage.
source "$(dirname "${BASH_SOURCE[0]}")/../lib/harness.sh"
set -euo pipefail
[[ $* =~ ^(systemd|kubernetes)$ ]] || { echo "usage: scripts/soak/vm.sh systemd|kubernetes" >&2 && exit 2; }
cd "$ROOT"
source scripts/lib/releases.sh

dir=$(realpath -m "$TARGET/vm")
[[ -d $dir/tools ]] || micromamba create --yes --quiet --prefix "$dir/tools" --channel conda-forge \
    etcd coredns kubernetes-helm kubernetes-{client,server,node}=1.34 >/dev/null
PATH=$PATH:$dir/tools/bin
[[ -e $dir/guest/disk ]] || scripts/soak/vm/guest.sh "$dir/guest"

# The release brings its own chart, units and packaging.
release=$dir/release
rm -rf "$release"
mkdir "$release"
git archive "$RELEASE" | tar -x -C "$release"
install "${QUORATE_RELEASE_BIN:-$(release_program "$RELEASE")}" "$release/quorate"

harness release scenario "vm-$1" "$dir/guest" "$release"
