#!/usr/bin/env bash
# Installs quorate in the two ways that cargo offers, and runs `quorate dev demo` with each binary,
# outside the checkout. It tests the last commit, without uncommitted changes.
#
# Usage: scripts/scenarios/install.sh [git|crates|both [PROFILE]]
#
#   git     cargo install --locked --git file://… quorate
#   crates  from the files that `cargo package` writes. Also checks that a new Cargo.lock, as a
#           program that depends on Quorate has, gets the same version of all openraft crates.
#
# The defaults are `both` and `release`. Each way builds from nothing; `dev` is much faster. `crates`
# needs python3. Exit codes: 0 passed, 1 failed, 2 usage.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=scripts/lib/packages.sh
source "$root/scripts/lib/packages.sh"

ok() { echo "  ok  $* (after $SECONDS s)"; }
die() { echo "install.sh: $*" >&2 && exit 1; }

way=${1:-both} profile=${2:-release}
[[ $# -le 2 && $way =~ ^(git|crates|both)$ ]] ||
    { echo "usage: scripts/scenarios/install.sh [git|crates|both [PROFILE]]" >&2 && exit 2; }
# In a shared directory, cargo would reuse what it has built from another copy of the source.
unset CARGO_TARGET_DIR
commit=$(git -C "$root" rev-parse HEAD)
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
git clone --quiet --no-checkout "$root" clone
git -C clone checkout --quiet -B installed "$commit"

# try ROOT: checks what `cargo install --root ROOT` has installed.
try() {
    [[ $(ls "$1/bin") == quorate ]] || die "cargo installed other programs too: $(ls "$1/bin")"
    [[ $("$1/bin/quorate" --version) == *"commit ${commit:0:12}"* ]] || die "quorate --version does not name the commit $commit"
    mkdir "$1/home"
    (cd "$1/home" && env -i HOME="$PWD" PATH="$dir/$1/bin" quorate dev demo) >"$1/demo.log" 2>&1 ||
        die "quorate dev demo failed: $(<"$1/demo.log")"
    ok "installed from $1; the demo passed with only quorate in the PATH"
}

if [[ $way != crates ]]; then
    cargo install --quiet --locked --git "file://$dir/clone" quorate --profile "$profile" --root git
    try git
fi

if [[ $way != git ]]; then
    package_crates clone --quiet --no-verify --target-dir packaged
    # The commands of docs/book/src/install.md.
    for crate in packaged/package/*.crate; do tar -xf "$crate"; done
    for crate in quorate-[a-z]*/; do echo "patch.crates-io.${crate%%-[0-9]*}.path = '$PWD/$crate'"; done >crates.toml
    cargo install --quiet --locked --config crates.toml --path quorate-[0-9]*/ --profile "$profile" --root crates
    try crates

    rm quorate-[0-9]*/Cargo.lock
    cargo generate-lockfile --quiet --config crates.toml --manifest-path quorate-[0-9]*/Cargo.toml
    versions=$(grep -A 1 '^name = "openraft' quorate-[0-9]*/Cargo.lock | grep '^version' | sort -u)
    [[ $versions != *$'\n'* ]] || die "a new Cargo.lock mixes versions of openraft's crates: $versions"
    ok "in a new Cargo.lock, all crates of openraft have $versions"
fi
