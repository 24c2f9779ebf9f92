#!/usr/bin/env bash
# Builds the files of a release for this machine's platform, and for Linux on Arm. It publishes nothing.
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
#   arm64/                           the archive, server/ and the image for 64-bit Arm
#   SHA256SUMS                       checksums of these files
#
# Without --allow-dirty, it fails if there are uncommitted changes, because `quorate --version` would
# name a commit that lacks them.
#
# scripts/pgo.sh builds the binary, unless QUORATE_BIN names one. scripts/arm.sh builds the one for Arm,
# unless QUORATE_ARM_BIN names it.
#
# Needs git, GNU tar, gzip, sha256sum, objdump, python3 with venv, npm, and what scripts/pgo.sh needs.
# Without cargo-deb and dpkg-dev, podman, helm, or what scripts/arm.sh needs, it skips the Debian package,
# the images, the chart, or arm64/, and says so. Exit code 0: the files were written.
set -euo pipefail
[[ -z ${QUORATE_BIN:-} ]] || QUORATE_BIN=$(realpath -m "$QUORATE_BIN")
[[ -z ${QUORATE_ARM_BIN:-} ]] || QUORATE_ARM_BIN=$(realpath -m "$QUORATE_ARM_BIN")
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
if [[ -n ${QUORATE_ARM_BIN:-} ]]; then
    [[ -f $QUORATE_ARM_BIN && $(machine_of "$QUORATE_ARM_BIN") == aarch64 ]] || fail "QUORATE_ARM_BIN is no program for Arm"
fi
rm -rf "$out"
mkdir -p "$out"/{sdist,containers}

# package_program PROGRAM DIR: writes the files that differ between processors to DIR.
package_program() {
    local dir=$2 machine name tag=quorate:$version
    machine=$(machine_of "$1")
    mkdir -p "$dir"/{server,containers}

    step "wheel and npm package of the server, for $machine"
    package_server "$PWD" "$(realpath "$1")" "$dir/server" "$version"

    step "image for $machine"
    if command -v podman >/dev/null; then
        [[ $dir == "$out" ]] || tag+=-arm64
        scripts/image.sh "$1" "$tag"
        podman save "$tag" | gzip --no-name >"$dir/containers/quorate-$version-image.tar.gz"
    else
        echo "SKIPPED: it needs podman."
    fi

    step "archive for $machine"
    name=quorate-$version-$(rustc --print host-tuple | sed "s/^$(uname -m)-/$machine-/")
    # bin/ and share/ have the layout of /usr/local.
    install -D "$1" "$dir/$name/bin/quorate"
    write_share "$binary" "$dir/$name/share"
    cp -r --parents LICENSE-* README.md CHANGELOG.md deploy docs/book/src "$dir/$name"
    # The same files give the same archive, whatever the user, the umask and the time.
    tar --create --directory "$dir" --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX \
        --mtime="@$(git log -1 --format=%ct)" "$name" | gzip -9 --no-name >"$dir/$name.tar.gz"
    rm -r "${dir:?}/$name"
}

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

package_program "$binary" "$out"

step "arm64"
if [[ -n ${QUORATE_ARM_BIN:-} ]]; then
    package_program "$QUORATE_ARM_BIN" "$out/arm64"
elif [[ -n ${QUORATE_BIN:-} || $(uname -m) == aarch64 ]]; then
    echo "SKIPPED: this machine is Arm itself, or QUORATE_BIN is set without QUORATE_ARM_BIN."
elif can_build_for_arm; then
    scripts/arm.sh "$CARGO_TARGET_DIR/arm64/quorate"
    package_program "$CARGO_TARGET_DIR/arm64/quorate" "$out/arm64"
else
    echo "SKIPPED: it needs the cross compiler that scripts/arm.sh names."
fi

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
