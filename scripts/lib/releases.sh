# shellcheck shell=bash
# The releases against which scripts check this tree. The function needs process.sh.

# shellcheck disable=SC2034 # for the scripts that source this file
readonly RELEASES=(
    d3c3aa11674a827ae97ec8c2cef43f255d0e9fbf # 0.6.0
    1332fbf0d187f524acdb97e2f524c39d4fd0d395 # 0.5.0
    2589312ebd4ef25a426c63d7d79b5153ee4c31bc # 0.4.0 with later fixes
    d064383a15ea343f9a8ee3ba795d90ad6f597637 # 0.4.0
    bee31b4b729c1040cc0c534d611e7a5b724be4a9 # 0.3.0
    e4a611218b52f214cd4b4b6de8c20369588afa9f # 0.2.0
)
# The newest release with a lower cluster version than this tree, so that an upgrade has one to finalize.
# shellcheck disable=SC2034 # for the scripts that source this file
readonly UPGRADE_FROM=d3c3aa11674a827ae97ec8c2cef43f255d0e9fbf

# release_program COMMIT [debug | release]: prints the path of its program, which it builds once.
release_program() (
    set -e
    cd "$ROOT"
    commit=$(git rev-parse --quiet --verify "$1^{commit}") ||
        die "$1 is not a commit of this clone; in a shallow clone, run: git fetch --unshallow"
    dir=$(realpath -m "$TARGET/releases/${commit:0:12}")
    program=$dir/target/${2:-debug}/quorate
    level=0
    flags=(--workspace --example empty)
    if [[ ${2:-} == release ]]; then
        level=2
        flags=(--release)
    fi
    if [[ ! -x $program ]]; then
        say "Building the release $1; this takes a few minutes." >&2
        mkdir -p "$dir"
        git archive "$commit" | tar -x -C "$dir"
        # The release shares the compiled dependencies of today's tests. For that it needs today's
        # profiles, and an example, which turns on the features of the dev-dependencies.
        git show "$commit:Cargo.toml" | awk '/^\[/ { on = !/^\[profile/ } on' >"$dir/Cargo.toml"
        awk '/^\[/ { on = /^\[profile/ } on' Cargo.toml >>"$dir/Cargo.toml"
        say '//! Does nothing.' 'fn main() {}' >"$dir/examples/empty.rs"
        # The wrapper's path is part of the crates' hashes, so cargo does not take them for today's.
        install <(say '#!/bin/sh' 'exec "$@" -C opt-level='$level) "$dir/wrapper"
        RUSTC_WORKSPACE_WRAPPER=$dir/wrapper CARGO_BUILD_BUILD_DIR=$TARGET CARGO_INCREMENTAL=0 nice -n 19 cargo build --locked \
            --manifest-path "$dir/Cargo.toml" --target-dir "$dir/target" --bin quorate "${flags[@]}"
    fi
    say "$program"
)
