#!/usr/bin/env bash
# Checks this tree against the releases (docs/book/src/operations/compatibility.md).
#
# Usage: scripts/promises.sh [names | api | clients | upgrade | record]…    by default, the first four
#
#   names    the released flags, configuration keys, routes, metrics, Python names and paths still exist
#   api      the stable crates have their released API, and export each type in it; rustdoc has no warning
#   clients  the releases' Python and TypeScript programs compile and run with today's packages
#   upgrade  a cluster of an older release upgrades under load
#   record   for a release: adds today's names and API to tests/it/package/released/
#
# Run `scripts/test.sh` first: the checks use its program, or QUORATE_BIN, and its
# compiled dependencies. Needs git, python3 and npm. Exit codes: 0 passed, 1 failed, 2 usage.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/process.sh"
source "$ROOT/scripts/lib/releases.sh"

QUORATE_BIN=$(realpath -m "${QUORATE_BIN:-$TARGET/debug/quorate}")
export QUORATE_BIN
JSON=$(realpath -m "$TARGET/api")

released() { python3 -B "$ROOT/tests/it/package/released.py" "$@"; }

# Writes rustdoc's JSON for all crates. For documentation tests, cargo gives rustdoc the libraries
# that are built already, whereas `cargo doc` would check them all again. So this also serves as
# the check for broken links in doc comments.
describe() {
    rm -rf "$JSON"
    install -D /dev/stdin "$JSON/rustdoc" <<'END'
#!/usr/bin/env bash
for word; do [[ $word == --test ]] || words+=("$word"); done
RUSTC_BOOTSTRAP=1 exec rustdoc "${words[@]}" -Z unstable-options --output-format json \
    --document-hidden-items -D warnings -o "${0%/*}"
END
    RUSTDOC=$JSON/rustdoc nice -n 19 env -C "$ROOT" cargo test "${SHARED_BUILD[@]}" --locked --doc --quiet
}

# Runs the examples of each release's guides, and a program that uses its whole TypeScript API.
check_clients() (
    cd "$ROOT"
    source scripts/lib/tools.sh
    install_clients
    project=$(mktemp -d)
    trap 'rm -rf "$project"' EXIT
    cd "$project"
    mkdir node_modules
    ln -s "$ROOT/sdk/typescript" node_modules/quorate
    python3 -m pip install --quiet --disable-pip-version-check --no-deps --target python "$ROOT/sdk/python"
    PYTHONPATH=$project/python:$PYTHONPATH
    guides=docs/book/src/guides
    for release in "${RELEASES[@]}"; do
        # The clients exist since 0.3.0.
        clients=$(git -C "$ROOT" ls-tree "$release" sdk)
        [[ -n $clients ]] || continue
        say "The programs of ${release:0:8}:"
        git -C "$ROOT" archive --prefix="$release/" "$release" sdk/typescript "$guides" | tar -x
        node "$ROOT/sdk/typescript/tests/released.mjs" "$release/sdk/typescript/src"
        node "$ROOT/sdk/typescript/tests/guide.mjs" "$release/$guides/typescript.md"
        python3 -B "$ROOT/sdk/python/tests/guide.py" "$release/$guides/python.md"
    done
)

(($#)) || set -- names api clients upgrade
for check; do
    case $check in
        names) released check names "$ROOT" "$QUORATE_BIN" ;;
        api)
            describe
            released check api "$JSON"
            ;;
        clients) check_clients ;;
        upgrade) "$ROOT/scripts/scenarios/upgrade.sh" "$UPGRADE_FROM" ;;
        record)
            describe
            released record api "$JSON"
            released record names "$ROOT" "$QUORATE_BIN"
            ;;
        *) echo "usage: scripts/promises.sh [names | api | clients | upgrade | record]…" >&2 && exit 2 ;;
    esac
done
