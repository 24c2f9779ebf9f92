# shellcheck shell=bash
# Builds and runs the programs in tests/harness/. Sourced by their wrappers.

# shellcheck source=scripts/lib/process.sh
source "$(dirname "${BASH_SOURCE[0]}")/process.sh"

# example NAME: prints the path of an example. Builds it, unless QUORATE_TEST_PROGRAMS names its directory.
example() {
    [[ -n ${QUORATE_TEST_PROGRAMS:-} ]] || cargo_build "$TARGET/debug/examples/$1" "${SHARED_BUILD[@]}" --example "$1"
    realpath "${QUORATE_TEST_PROGRAMS:-$TARGET/debug/examples}/$1"
}

# cargo_test FLAG… -- FILTER…: runs tests. Cargo alone would pass if none had such a name.
cargo_test() {
    cd "$ROOT" || exit
    [[ $(cargo test "${SHARED_BUILD[@]}" --locked "$@" --list) == *': test'* ]] || die "cargo has built no test for: $*"
    cargo test "${SHARED_BUILD[@]}" --locked "$@"
}

# integration_test PROFILE ARGUMENT…: runs tests of tests/it against QUORATE_BIN, or else a build with
# this profile.
integration_test() {
    BUILD_PROFILE=$1 build_quorate
    QUORATE_BIN=$(realpath "$BIN") cargo_test --quiet --test it -- --nocapture "${@:2}"
}

# harness PROFILE PROGRAM ARGUMENT…: runs the program against QUORATE_BIN, or else a build with this profile.
harness() {
    local program
    program=$(example "$2") || exit
    [[ ! " $* " =~ \ (-h|--help)\  ]] || exec "$program" "${@:3}"
    BUILD_PROFILE=$1
    build_quorate
    # Some runs start another example.
    case "$2 ${3:-}${QUORATE_TEST_QUICK:+ quick}" in
        'scenario doctor'* | 'scenario upgrade'*) [[ -n ${QUORATE_TEST_NEXT_BIN:-} ]] || example next_version >/dev/null ;;
        'soak jobs quick') example workers >/dev/null ;;
        'soak jobs') cargo_build "$TARGET/release/examples/workers" --release --example workers ;;
    esac
    QUORATE_BIN=$(realpath "$BIN") exec "$program" "${@:3}"
}
