# shellcheck shell=bash
# The Python and npm packages of `scripts/test.sh extra`. They go to target/tools and to the folders
# node_modules, so nothing outside the checkout changes. Sourced in the root of the checkout.

TOOLS=$PWD/target/tools
export PYTHONPATH=$TOOLS/modules${PYTHONPATH:+:$PYTHONPATH} NODE_PATH=$TOOLS/node_modules${NODE_PATH:+:$NODE_PATH}
PATH=$TOOLS/modules/bin:$TOOLS/node_modules/.bin:$PATH
# The programs that .ci/run installs.
PATH=$TOOLS/bin:$TOOLS/python/bin:$PATH:$TOOLS/conda/bin:$TOOLS/postgresql/bin:$TOOLS/conda-release/bin:$TOOLS/prometheus/usr/bin:$TOOLS/nginx/usr/sbin

# install_into DIR FUNCTION FILE…: calls FUNCTION FILE… to fill DIR, unless it has done so with the same
# files. After a failure, DIR does not exist, so the checks that need it are skipped.
install_into() {
    local dir=$1 wanted output
    wanted=$(cat "${@:3}" | cksum)
    [[ $(cat "$dir/.installed" 2>/dev/null) != "$wanted" ]] || return 0
    echo "installing $dir"
    rm -rf "$dir"
    if output=$("${@:2}" 2>&1); then
        echo "$wanted" >"$dir/.installed"
    else
        rm -rf "$dir"
        printf 'could not install %s:\n%s\n' "$dir" "$(tail -n 5 <<<"$output")"
    fi
}

pip_install() { python3 -m pip install --quiet --target "$TOOLS/modules" "${@/#/--requirement=}"; }
npm_install() { install -D -m 644 -t "$TOOLS" "$1" && npm install --ignore-scripts --no-audit --prefix "$TOOLS"; }
npm_ci() { npm ci --ignore-scripts --no-audit --prefix "$(dirname "$1")"; }
npm_build() { npm run --prefix sdk/typescript build; }

# What the drivers of the Python and TypeScript clients need.
install_clients() {
    install_into "$TOOLS/modules" pip_install scripts/requirements.txt sdk/python/requirements-dev.txt \
        tests/it/{redis/libraries,hostile}/requirements.txt
    install_into sdk/typescript/node_modules npm_ci sdk/typescript/package-lock.json
    install_into sdk/typescript/dist npm_build sdk/typescript/{src/{,*/}*.ts,scripts/build.mjs}
}

install_tools() {
    install_clients
    install_into "$TOOLS/node_modules" npm_install tests/it/redis/libraries/package.json
    install_into server/dashboard/node_modules npm_ci server/dashboard/package-lock.json
}
