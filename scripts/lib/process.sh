# shellcheck shell=bash
# Functions for messages, and for building the quorate binary. Sourced by other scripts.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
TARGET=${CARGO_TARGET_DIR:-$ROOT/target}
# shellcheck source=scripts/lib/features.sh
source "$ROOT/scripts/lib/features.sh"

if [[ -t 2 ]]; then RED=$'\e[31m' END=$'\e[0m'; else RED='' END=''; fi

# say LINE…: prints each argument as a line.
say() { printf '%s\n' "$@"; }
warn() { printf '%s%s%s\n' "$RED" "$*" "$END" >&2; }
die() {
    warn "${0##*/}: $*"
    exit 1
}
usage() {
    warn "${0##*/}: $1"
    say "see '${0##*/} --help'" >&2
    exit 2
}

# What `build_quorate` builds. Scripts that measure nothing set it to `quick`.
BUILD_PROFILE=release

# cargo_build FILE FLAG…: builds FILE. Without cargo, as under sudo, an existing file is enough.
cargo_build() {
    local binary=$1 hint=''
    if command -v cargo >/dev/null; then
        [[ -x $binary ]] || say "Building ${binary##*/}; the first time, this takes some minutes." >&2
        cargo build --locked --config "$ROOT/.cargo/config.toml" --manifest-path "$ROOT/Cargo.toml" "${@:2}" >&2 ||
            die "cargo failed to build ${binary##*/}; see its message above"
    elif [[ -x $binary ]]; then
        warn "cargo is not in the PATH: using the existing $binary"
    else
        [[ $binary != */quorate ]] || hint=", or set QUORATE_BIN to the path of a binary that has the command 'dev'"
        die "cargo is not in the PATH, and $binary does not exist: install Rust (https://rustup.rs)$hint"
    fi
}

# build PROFILE: builds TARGET/PROFILE/quorate. `quick` is the build of the tests.
build() {
    if [[ $1 != quick ]] || ! command -v cargo >/dev/null; then
        cargo_build "$TARGET/$1/quorate" --profile "$1" --bin quorate
        return
    fi
    cargo_build "$TARGET/debug/quorate" "${SHARED_BUILD[@]}" --bin quorate
    # Not a symbolic link: a later build of the tests must not replace the program of a running cluster.
    mkdir -p "$TARGET/quick"
    ln -f "$TARGET/debug/quorate" "$TARGET/quick/quorate" 2>/dev/null ||
        cp --remove-destination "$TARGET/debug/quorate" "$TARGET/quick/quorate"
}

# Sets BIN to QUORATE_BIN, or builds the binary.
build_quorate() {
    BIN=${QUORATE_BIN:-$TARGET/$BUILD_PROFILE/quorate}
    [[ -n ${QUORATE_BIN:-} ]] || build "$BUILD_PROFILE"
    [[ -x $BIN ]] || die "QUORATE_BIN=$BIN is not an executable file"
}

# find_dev BINARY: sets DEV to a binary that has the command `dev`, and fails if there is none. Older
# releases lack it; then another binary starts their processes.
find_dev() {
    for DEV in "$1" "$TARGET"/{quick,release,debug}/quorate; do
        [[ $DEV == */* ]] || DEV=./$DEV
        ! "$DEV" dev --help &>/dev/null || return 0
    done
    return 1
}

build_dev() {
    build quick
    DEV=$TARGET/quick/quorate
}
