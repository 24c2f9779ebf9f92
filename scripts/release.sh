#!/usr/bin/env bash
# Builds the files of a release for this machine's platform. It publishes nothing.
#
# Usage: scripts/release.sh [--allow-dirty]
#
# Replaces the directory release-files in target/ (or CARGO_TARGET_DIR):
#   quorate-VERSION-PLATFORM.tar.gz  stripped binary, completions, man pages, licences, book and deploy/
#   quorate_VERSION-1_ARCH.deb       the same for Debian and Ubuntu, with the user and the units
#   *.crate                          all crates that can be published; cargo checks that they build
#   quorate-VERSION-py3-none-any.whl the Python client; its source distribution is in sdist/
#   quorate-VERSION.tgz              the TypeScript client, for npm
#   server/                          the wheel and the npm package `quorate-server`, with the binary
#   containers/                      the minimal image, for `docker load`, and the Helm chart
#   SHA256SUMS                       checksums of these files
#
# Without --allow-dirty, it fails if there are uncommitted changes, because `quorate --version` would
# name a commit that lacks them.
#
# scripts/pgo.sh builds the binary, unless QUORATE_BIN names one.
#
# Needs git, GNU tar, gzip, sha256sum, objdump, python3 with venv, npm, and what scripts/pgo.sh needs.
# Without cargo-deb and dpkg-dev, podman, or helm, it skips the Debian package, the image, or the chart,
# and says so. Exit code 0: the files were written.
set -euo pipefail
[[ -z ${QUORATE_BIN:-} ]] || QUORATE_BIN=$(realpath -m "$QUORATE_BIN")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/lib/packages.sh
source scripts/lib/share.sh

step() { printf '\n== %s (after %s s)\n' "$*" "$SECONDS"; }
fail() { echo "release.sh: $*" >&2 && exit 1; }

case $* in
    '') [[ -z $(git status --porcelain) ]] || fail "there are uncommitted changes; commit them, or add --allow-dirty" ;;
    --allow-dirty) ;;
    *) echo "usage: scripts/release.sh [--allow-dirty]" >&2 && exit 2 ;;
esac

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}
out=$(realpath -m "$CARGO_TARGET_DIR/release-files")
binary=${QUORATE_BIN:-$CARGO_TARGET_DIR/pgo/quorate}
version=$(cargo pkgid --package quorate | sed 's/.*[#@]//')
if [[ -n ${QUORATE_BIN:-} ]]; then
    [[ -f $binary && -x $binary ]] || fail "QUORATE_BIN=$binary is not an executable file"
    [[ $("$binary" -V) == "quorate $version" ]] || fail "QUORATE_BIN is $("$binary" -V), but Cargo.toml has the version $version"
fi
rm -rf "$out"
mkdir -p "$out"/{sdist,server,containers}

# The clients come first: they take seconds, and the binary takes long.
step "Python package"
package_python . "$out"
sdist=$out/quorate-$(python_version "$version").tar.gz
[[ -e $sdist ]] || fail "the Python package has another version; set $version in sdk/python"
# Beside the archive, it would match the same patterns.
mv "$sdist" "$out/sdist"

step "npm package"
package_typescript . "$out"
[[ -e $out/quorate-$version.tgz ]] || fail "the npm package has another version; set $version in sdk/typescript"

step "Helm chart"
if command -v helm >/dev/null; then
    helm package deploy/helm/quorate --destination "$out/containers"
    [[ -e $out/containers/quorate-$version.tgz ]] || fail "the chart has another version; set $version in deploy/helm"
else
    echo "SKIPPED: it needs helm."
fi

step "binary"
[[ -n ${QUORATE_BIN:-} ]] || scripts/pgo.sh "$binary"
stat -c %s "$binary" | awk '{ printf "%d bytes, %.1f MiB\n", $1, $1 / 2^20 }'
echo "it needs glibc $(needed_glibc "$binary")"

step "wheel and npm package of the server"
package_server "$PWD" "$(realpath "$binary")" "$out/server"

step "image"
if command -v podman >/dev/null; then
    scripts/image.sh "$binary" "quorate:$version"
    podman save "quorate:$version" | gzip --no-name >"$out/containers/quorate-$version-image.tar.gz"
else
    echo "SKIPPED: it needs podman."
fi

step "archive"
name=quorate-$version-$(rustc --print host-tuple)
# bin/ and share/ have the layout of /usr/local.
install -D "$binary" "$out/$name/bin/quorate"
write_share "$binary" "$out/$name/share"
cp -r --parents LICENSE-APACHE LICENSE-MIT README.md CHANGELOG.md deploy docs/book/src "$out/$name"
# The same files give the same archive, whatever the user, the umask and the time.
tar --create --directory "$out" --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX \
    --mtime="@$(git log -1 --format=%ct)" "$name" | gzip -9 --no-name >"$out/$name.tar.gz"
rm -r "${out:?}/$name"

step "Debian package"
if cargo deb --version >/dev/null 2>&1 && command -v dpkg-shlibdeps >/dev/null; then
    SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) scripts/deb.sh "$binary" "$out"
else
    echo "SKIPPED: it needs cargo-deb (\`cargo install --locked cargo-deb\`) and the package dpkg-dev."
fi

step "crates"
rm -f "$CARGO_TARGET_DIR"/package/*.crate
package_crates . "$@"
cp "$CARGO_TARGET_DIR"/package/*.crate "$out"

step "checksums"
(cd "$out" && find . -type f ! -name SHA256SUMS -printf '%P\n' | sort | xargs -d '\n' sha256sum | tee SHA256SUMS)

step "The release is in $out"
