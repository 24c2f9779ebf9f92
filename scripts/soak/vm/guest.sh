#!/usr/bin/env bash
# Builds the Debian guest of scripts/soak/vm.sh from packages.
#
# Usage: scripts/soak/vm/guest.sh DIR
#
# Writes the disk, the kernel, the initrd and an SSH key to DIR. Needs root, mmdebstrap, mke2fs,
# ssh-keygen, podman, and a kubelet in the PATH, which it only copies.
set -euo pipefail

(($# == 1)) || { echo "usage: scripts/soak/vm/guest.sh DIR" >&2 && exit 2; }
out=$(realpath -m "$1")
files=$(dirname "${BASH_SOURCE[0]}")/files
kubelet=$(command -v kubelet)
readonly PACKAGES=(
    linux-image-cloud-amd64 systemd-sysv udev dbus openssh-server sudo procps ca-certificates
    containerd runc containernetworking-plugins catatonit iptables
)

mkdir -p "$out"
work=$(mktemp -d "$out/work.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root
mmdebstrap --variant=apt --include="${PACKAGES[*]}" bookworm "$root"

cp -rT "$files" "$root"
install "$kubelet" "$root/usr/local/bin/"
echo db1 >"$root/etc/hostname"
# As Debian's installer writes it.
printf '127.0.0.1 localhost\n127.0.1.1 db1\n' >"$root/etc/hosts"
echo 'nameserver 10.0.0.254' >"$root/etc/resolv.conf"
echo '/dev/vda / ext4 defaults 0 0' >"$root/etc/fstab"
systemctl --quiet --root "$root" enable systemd-networkd
systemctl --quiet --root "$root" disable containerd apt-daily{,-upgrade}.timer
rm -f "$out"/key{,.pub}
ssh-keygen -q -t ed25519 -N '' -C '' -f "$out/key"
install -D -m 600 "$out/key.pub" "$root/root/.ssh/authorized_keys"

# The process that keeps a pod's namespaces open.
podman=(podman --storage-driver vfs --root "$work/images" --runroot "$work/run")
tar -C "$root" -c usr/bin/catatonit |
    "${podman[@]}" import --quiet --change 'ENTRYPOINT ["/usr/bin/catatonit", "-P"]' - localhost/pause >/dev/null
"${podman[@]}" save --quiet --output "$root/opt/pause.tar" localhost/pause

cp "$root"/boot/vmlinuz-* "$out/kernel"
cp "$root"/boot/initrd.img-* "$out/initrd"
mke2fs -q -t ext4 -d "$root" "$work/disk" 16G >/dev/null
mv "$work/disk" "$out/disk"
