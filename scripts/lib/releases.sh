# shellcheck shell=bash
# The last release, against which scripts check this tree. The function needs process.sh.

# shellcheck disable=SC2034 # for the scripts that source this file
readonly RELEASE=c0ef9bbac169ebf6eaaa84434f112af3721e1d71 # 0.7.0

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
