# shellcheck shell=bash
# Builds the packages of a release. Sourced by release.sh, and by the scenarios that install them.

# package_crates TREE [OPTION…]: runs `cargo package` on the crates that can be published.
package_crates() {
    local manifest=$1/Cargo.toml private
    # --workspace alone includes the crates with `publish = false`.
    private=$(cargo metadata --no-deps --format-version 1 --manifest-path "$manifest" | python3 -c '
import json, sys
print(*(crate["name"] for crate in json.load(sys.stdin)["packages"] if crate["publish"] == []))')
    read -ra private <<<"$private"
    # --no-metadata: there is no public URL yet.
    cargo package --locked --no-metadata --manifest-path "$manifest" --workspace "${private[@]/#/--exclude=}" "${@:2}"
}

# package_python TREE DIR: writes the sdist to DIR, and the wheel, which is built from the sdist.
package_python() (
    venv=$(mktemp -d)
    trap 'rm -rf "$venv"' EXIT
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check build==1.6.1
    "$venv/bin/python" -m build --outdir "$2" "$1/sdk/python" >"$venv/log" 2>&1 || { cat "$venv/log" >&2 && exit 1; }
)

# package_typescript TREE DIR: writes the npm package to DIR, which is an absolute path.
package_typescript() (
    cd "$1/sdk/typescript" || exit
    npm ci --ignore-scripts --no-audit --no-fund --loglevel error >/dev/null
    rm -rf dist
    npm pack --loglevel error --pack-destination "$2" >/dev/null
)
