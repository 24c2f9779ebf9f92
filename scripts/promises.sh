#!/usr/bin/env bash
# Checks this tree against the last release (docs/book/src/operations/compatibility.md).
#
# Usage: scripts/promises.sh [names | rust | clients | upgrade | record]…    by default, the first four
#
#   names    its flags, configuration keys, routes and metrics still exist
#   rust     the Rust blocks of its guides compile with today's crates, and pass
#   clients  the programs of its Python and TypeScript guides run with today's packages
#   upgrade  its cluster upgrades under load
#   record   for a release: writes today's names to tests/it/package/names.tsv
#
# Run `scripts/test.sh` first: the checks use its program, or QUORATE_BIN, and its
# compiled dependencies. Needs git, python3 and npm. Exit codes: 0 passed, 1 failed, 2 usage.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/process.sh"
source "$ROOT/scripts/lib/releases.sh"

QUORATE_BIN=$(realpath -m "${QUORATE_BIN:-$TARGET/debug/quorate}")
export QUORATE_BIN
readonly GUIDES=docs/book/src/guides

names() { python3 -B "$ROOT/tests/it/package/names.py" "$1" "$ROOT" "$QUORATE_BIN"; }

# Enters a temporary directory that has the release's guides.
enter_project() {
    project=$(mktemp -d)
    trap 'rm -rf "$project"' EXIT
    cd "$project"
    git -C "$ROOT" archive "$RELEASE" "$GUIDES" | tar -x
}

# Cargo calls the wrapper for the documentation tests of each crate, with the flags that find the libraries.
# For the crate `quorate`, it tests the guides instead.
check_rust() (
    enter_project
    install /dev/stdin rustdoc <<'END'
#!/usr/bin/env bash
set -euo pipefail
[[ " $* " == *' --crate-name quorate '* ]] || exit 0
guides=$(grep -rl '^```rust' "${0%/*}/docs")
for guide in $guides; do rustdoc "${@/#src\/lib.rs/$guide}"; done
touch "${0%/*}/passed"
END
    RUSTDOC=$project/rustdoc nice -n 19 env -C "$ROOT" cargo test "${SHARED_BUILD[@]}" --locked --doc --quiet
    [[ -e passed ]] || die "cargo has run no documentation tests for the crate quorate"
)

check_clients() (
    cd "$ROOT"
    source scripts/lib/tools.sh
    install_clients
    enter_project
    mkdir node_modules
    ln -s "$ROOT/sdk/typescript" node_modules/quorate
    python3 -m pip install --quiet --disable-pip-version-check --no-deps --target python "$ROOT/sdk/python"
    node "$ROOT/sdk/typescript/tests/guide.mjs" "$GUIDES/typescript.md"
    PYTHONPATH=$project/python:$PYTHONPATH python3 -B "$ROOT/sdk/python/tests/guide.py" "$GUIDES/python.md"
)

(($#)) || set -- names rust clients upgrade
for check; do
    case $check in
        names) names check ;;
        rust) check_rust ;;
        clients) check_clients ;;
        upgrade) "$ROOT/scripts/scenarios/upgrade.sh" "$RELEASE" ;;
        record) names record ;;
        *) echo "usage: scripts/promises.sh [names | rust | clients | upgrade | record]…" >&2 && exit 2 ;;
    esac
done
