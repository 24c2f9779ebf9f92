# shellcheck shell=bash
# Builds the packages of a release. Sourced by release.sh, and by the checks and scenarios that use them.

# shellcheck source=scripts/lib/glibc.sh
source "$(dirname "${BASH_SOURCE[0]}")/glibc.sh"

# published_crates TREE: prints the names of the crates that can be published.
published_crates() {
    cargo metadata --no-deps --format-version 1 --manifest-path "$1/Cargo.toml" | python3 -c '
import json, sys
print(*(crate["name"] for crate in json.load(sys.stdin)["packages"] if crate["publish"] != []))'
}

# package_crates TREE [OPTION…]: runs `cargo package` on these crates.
package_crates() {
    local crates
    crates=$(published_crates "$1")
    read -ra crates <<<"$crates"
    # --no-metadata: there is no public URL yet.
    cargo package --locked --no-metadata --manifest-path "$1/Cargo.toml" "${crates[@]/#/--package=}" "${@:2}"
}

# python_version VERSION: prints a version of Cargo.toml as PEP 440 spells it.
python_version() { echo "${1/%-dev/.dev0}"; }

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

# package_server TREE BINARY DIR [VERSION]: writes the wheel and the npm package `quorate-server` to DIR, which is an
# absolute path. They contain only the binary. Neither depends on a client: on PyPI and npm, the name
# `quorate` is not ours. A binary for another processor cannot print its VERSION.
package_server() (
    summary='The program quorate: a store for small, important, shared state'
    version=${4:-$("$2" -V)} glibc=$(needed_glibc "$2") machine=$(machine_of "$2") work=$(mktemp -d)
    version=${version#* }
    trap 'rm -rf "$work"' EXIT

    name=$work/wheel/quorate_server-$(python_version "$version")
    install -D "$2" "$name.data/scripts/quorate"
    install -D -m 644 -t "$name.dist-info/licenses" "$1"/LICENSE-*
    printf '%s\n' 'Metadata-Version: 2.4' 'Name: quorate-server' "Version: $(python_version "$version")" "Summary: $summary" \
        'License-Expression: MIT OR Apache-2.0' 'License-File: LICENSE-'{APACHE,MIT,THIRD-PARTY} >"$name.dist-info/METADATA"
    printf '%s\n' 'Wheel-Version: 1.0' 'Generator: quorate' 'Root-Is-Purelib: false' \
        "Tag: py3-none-manylinux_${glibc/./_}_$machine" >"$name.dist-info/WHEEL"
    python3 -m venv "$work/venv"
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check wheel==0.45.1
    "$work/venv/bin/wheel" pack --dest-dir "$3" "$work/wheel" >/dev/null

    install -D "$2" "$work/npm/bin/quorate"
    cp "$1"/LICENSE-* "$work/npm"
    cd "$work/npm" || exit
    echo '{}' >package.json
    if [[ $machine == aarch64 ]]; then cpu=arm64; else cpu=$(node -p process.arch); fi
    npm pkg set name=quorate-server "version=$version" "description=$summary" 'license=MIT OR Apache-2.0' \
        bin.quorate=bin/quorate 'os[]=linux' "cpu[]=$cpu" 'libc[]=glibc'
    npm pack --loglevel error --pack-destination "$3" >/dev/null
)
