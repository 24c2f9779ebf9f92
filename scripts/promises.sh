#!/usr/bin/env bash
# Checks this tree against the releases (docs/book/src/operations/compatibility.md).
#
# Usage: scripts/promises.sh [names | api | upgrade | record]…        by default, the first three
#
#   names    the released flags, configuration keys, routes, metrics, exports and paths still exist
#   api      the stable crates have their released API, and export each type in it
#   upgrade  a cluster of an older release upgrades under load
#   record   for a release: adds today's names and API to tests/it/package/released/
#
# Run `cargo test --workspace --no-run` first: the checks use its program, or QUORATE_BIN, and its
# compiled dependencies. Needs git and python3. Exit codes: 0 passed, 1 failed, 2 usage.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/process.sh"
source "$ROOT/scripts/lib/releases.sh"

export QUORATE_BIN=${QUORATE_BIN:-$TARGET/debug/quorate}
JSON=$(realpath -m "$TARGET/api")

released() { python3 -B "$ROOT/tests/it/package/released.py" "$@"; }

# Writes rustdoc's JSON for all crates. For documentation tests, cargo gives rustdoc the libraries
# that are built already, whereas `cargo doc` would check them all again.
describe() {
    rm -rf "$JSON"
    install -D /dev/stdin "$JSON/rustdoc" <<'END'
#!/usr/bin/env bash
for word; do [[ $word == --test ]] || words+=("$word"); done
RUSTC_BOOTSTRAP=1 exec rustdoc "${words[@]}" -Z unstable-options --output-format json \
    --document-hidden-items --cap-lints allow -o "${0%/*}"
END
    RUSTDOC=$JSON/rustdoc nice -n 19 env -C "$ROOT" cargo test --workspace --locked --doc --quiet
}

(($#)) || set -- names api upgrade
for check; do
    case $check in
        names) released check names "$ROOT" "$QUORATE_BIN" ;;
        api)
            describe
            released check api "$JSON"
            ;;
        upgrade) "$ROOT/scripts/scenarios/upgrade.sh" "$UPGRADE_FROM" ;;
        record)
            describe
            released record api "$JSON"
            released record names "$ROOT" "$QUORATE_BIN"
            ;;
        *) echo "usage: scripts/promises.sh [names | api | upgrade | record]…" >&2 && exit 2 ;;
    esac
done
