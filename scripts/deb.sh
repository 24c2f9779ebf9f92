#!/usr/bin/env bash
# Makes a Debian package from a binary that is already built. scripts/release.sh calls it.
#
# Usage: scripts/deb.sh BINARY DIR [OPTIONS OF cargo deb]
#
# Writes DIR/quorate_VERSION-1_ARCHITECTURE.deb, and prints its path. The section
# [package.metadata.deb] of Cargo.toml lists its files.
#
# Needs cargo, cargo-deb 3, dpkg-dev, gzip and xz. Exit code 0: the package was written.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=scripts/lib/share.sh
source "$root/scripts/lib/share.sh"

fail() { echo "deb.sh: $*" >&2 && exit 1; }

(($# >= 2)) || { echo "usage: scripts/deb.sh BINARY DIR [OPTIONS OF cargo deb]" >&2 && exit 2; }
[[ -f $1 && -x $1 ]] || fail "$1 is not a program; build it with: cargo build --profile dist"
cargo deb --version >/dev/null 2>&1 || fail "cargo-deb is missing; install it with: cargo install --locked cargo-deb"
# Without it, cargo-deb only warns, and the package would not depend on the C library.
command -v dpkg-shlibdeps >/dev/null || fail "dpkg-shlibdeps is missing; install the package dpkg-dev"

# cargo-deb reads `target/release/` in Cargo.toml as this directory.
target=$(mktemp -d)
trap 'rm -rf "$target"' EXIT
files=$target/release
install -D "$1" "$files/quorate"
write_share "$files/quorate" "$files/share" >/dev/null
# cargo-deb would compress them too, but takes much longer.
gzip -9 --no-name "$files"/share/man/man1/*.1
mkdir "$files/units"
for unit in "$root"/deploy/*.service; do
    sed 's|/usr/local/bin/quorate|/usr/bin/quorate|' "$unit" >"$files/units/${unit##*/}"
done

mkdir -p "$2"
CARGO_TARGET_DIR=$target cargo deb --manifest-path "$root/Cargo.toml" --package quorate --no-build --no-strip \
    --output "$2/" "${@:3}"
