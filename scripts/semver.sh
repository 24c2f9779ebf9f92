#!/usr/bin/env bash
# Checks that programs written for a release still compile against the stable crates. It has more
# rules than `scripts/promises.sh api`, but its tool takes too long to build for CI.
#
# Usage: scripts/semver.sh [COMMIT]        by default, each release in scripts/lib/releases.sh
#
# Runs `cargo semver-checks --release-type minor` on each stable crate. That tool does not follow
# re-exports from another crate, so only `scripts/promises.sh api` checks the crate `quorate`.
#
# Builds in target/semver (or CARGO_TARGET_DIR/semver); the first run takes several minutes. Needs
# cargo, git and cargo-semver-checks. Exit codes: 0 compatible, 1 not compatible or failed, 2 usage.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/lib/releases.sh

readonly STABLE=(quorate-api quorate-client quorate-server quorate-service quorate-services quorate-testing)

fail() { echo "semver.sh: $*" >&2 && exit 1; }

[[ $# -le 1 && ${1:-} != -* ]] || { echo "usage: scripts/semver.sh [COMMIT]" >&2 && exit 2; }
(($#)) || set -- "${RELEASES[@]}"
commits=()
for release; do
    commits+=("$(git rev-parse --quiet --verify "$release^{commit}")") ||
        fail "$release is not a commit of this clone; in a shallow clone, run: git fetch --unshallow"
done
cargo semver-checks --version >/dev/null 2>&1 ||
    fail "cargo-semver-checks is missing; install it with: cargo install --locked cargo-semver-checks"
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/semver")

# describe TREE DIR: writes rustdoc's JSON for the stable crates of a source tree to DIR. The tool
# could do that itself, but it would ignore Cargo.lock, and build the dependencies once per crate.
describe() (
    cd "$1"
    export CARGO_TARGET_DIR=$work/build RUSTC_BOOTSTRAP=1
    export RUSTDOCFLAGS='-Z unstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow'
    # Both trees share the dependencies, and cargo would also take one tree's crates for the other's.
    cargo clean --quiet --locked --workspace
    rm -rf "$CARGO_TARGET_DIR/doc" "$2"
    cargo doc --quiet --locked --lib --no-deps --all-features "${STABLE[@]/#/--package=}"
    mv "$CARGO_TARGET_DIR/doc" "$2"
)

trees=$(mktemp -d)
trap 'rm -rf "$trees"' EXIT
describe . "$work/current"
broken=()
for commit in "${commits[@]}"; do
    if [[ ! -d $work/$commit ]]; then
        git archive --prefix="$commit/" "$commit" | tar -x -C "$trees"
        describe "$trees/$commit" "$work/$commit"
    fi
    for crate in "${STABLE[@]//-/_}"; do
        cargo semver-checks --release-type minor --baseline-rustdoc "$work/$commit/$crate.json" \
            --current-rustdoc "$work/current/$crate.json" || broken+=("$crate of ${commit:0:7}")
    done
done
((${#broken[@]} == 0)) || fail "programs that use ${broken[*]} may no longer compile; keep the old items, and deprecate them"
