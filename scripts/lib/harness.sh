# shellcheck shell=bash
# Builds and runs the programs in tests/harness/. Sourced by their wrappers.

# shellcheck source=scripts/lib/process.sh
source "$(dirname "${BASH_SOURCE[0]}")/process.sh"

# example NAME: prints the path of an example. Builds it, unless QUORATE_TEST_PROGRAMS names its directory.
example() {
    [[ -n ${QUORATE_TEST_PROGRAMS:-} ]] ||
        cargo build --workspace --locked --config "$ROOT/.cargo/config.toml" --manifest-path "$ROOT/Cargo.toml" \
            --example "$1" >&2 || die "cargo failed to build $1; see its message above"
    realpath "${QUORATE_TEST_PROGRAMS:-$TARGET/debug/examples}/$1"
}

# Exports the path of the test build that stands for the next release.
next_version() {
    QUORATE_TEST_NEXT_BIN=${QUORATE_TEST_NEXT_BIN:-$(example next_version)} || exit
    export QUORATE_TEST_NEXT_BIN
}

# harness PROFILE PROGRAM ARGUMENT…: runs the program against QUORATE_BIN, or else a build with this profile.
harness() {
    local program
    program=$(example "$2") || exit
    [[ ! " $* " =~ \ (-h|--help)\  ]] || exec "$program" "${@:3}"
    BUILD_PROFILE=$1
    build_quorate
    QUORATE_BIN=$(realpath "$BIN") exec "$program" "${@:3}"
}
