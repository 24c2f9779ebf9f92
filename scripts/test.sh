#!/usr/bin/env bash
# Runs all checks that a change must pass: format, lints, documentation, shell scripts, and the tests
# of the server, the clients and the dashboard.
#
# Takes no arguments. Builds in target/ (or CARGO_TARGET_DIR). Needs cargo, rustfmt and clippy. With
# pip and npm, it installs the Python and npm packages that it needs into the checkout.
#
# Some checks need root, loop devices, or programs such as Chromium, Redis, mdbook or shellcheck. The
# script runs them if possible, and lists at its end what it has skipped. `cargo test` reports such
# tests as ignored. Exit code 0: all checks that ran have passed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/lib/tools.sh
source scripts/lib/tools.sh

(($# == 0)) || { echo "test.sh takes no arguments; for one test: cargo test --workspace NAME" >&2 && exit 2; }

scratch=$(mktemp -d)
declare -A running=()
clean_up() {
    local pid
    for pid in "${running[@]}"; do kill -- "-$pid" 2>/dev/null || true; done
    rm -rf "$scratch"
}
trap clean_up EXIT

step() { printf '\n== %s (after %s s)\n' "$*" "$SECONDS"; }
skip() { echo "SKIPPED: $*" | tee -a "$scratch/skipped"; }
# The other checks still run after a failure, so that one run shows as much as possible.
failed=()
note_failure() { echo "FAILED: $1" >&2 && failed+=("$1"); }

# start FUNCTION: runs it beside the next steps. It has a process group of its own, so that the trap
# can end all of it.
start() {
    set -m
    "$1" </dev/null >"$scratch/$1" 2>&1 &
    running[$1]=$!
    set +m
}
# finish FUNCTION: waits for it, and prints its output.
finish() {
    local status=0
    [[ -n ${running[$1]:-} ]] || return 0
    wait "${running[$1]}" || status=$?
    unset "running[$1]"
    cat "$scratch/$1"
    ((status == 0)) || note_failure "$1"
}

has_python_tools() { [[ -d $TOOLS/modules ]]; }
has_typescript_tools() { command -v npm >/dev/null && [[ -d sdk/typescript/node_modules ]]; }
has_dashboard_tools() { has_typescript_tools && [[ -d server/dashboard/node_modules ]]; }
readonly NO_PYTHON="pip could not install the packages for that. They need Python 3.10 or later."
readonly NO_NODE="npm could not install the packages for that. They need Node 20.19 or later."

# verify_units: fails if systemd reports anything about the units in deploy/. It checks them in a
# root directory with stubs, so that this machine's own units and programs do not matter.
verify_units() {
    local root units findings status=0
    root=$(mktemp -d)
    units=$root/etc/systemd/system
    install -D -m 644 -t "$units" deploy/*.service
    install -D /bin/true "$root/usr/local/bin/quorate"
    install -m 644 <(echo '[Unit]') "$units/sysinit.target"
    findings=$(systemd-analyze verify --root="$root" --man=no "$units"/*.service 2>&1) || status=$?
    rm -rf "$root"
    # An unknown setting is only a warning, with exit code 0.
    [[ -z $findings ]] || { echo "$findings" >&2 && status=1; }
    return "$status"
}

check_scripts() {
    local scripts systemd_version
    step "shellcheck"
    mapfile -t scripts < <(find scripts tests -name '*.sh' | sort)
    if command -v shellcheck >/dev/null; then
        shellcheck -x .ci/run deploy/debian/{postinst,prerm,postrm} "${scripts[@]}"
    else
        skip "shellcheck is not in the PATH; the shell scripts were not checked."
    fi

    step "the sown bugs of the simulator still apply"
    scripts/soak/sown-bugs.sh --check

    step "systemd-analyze verify"
    systemd_version=$(systemd-analyze --version 2>/dev/null | awk 'NR == 1 { print $2 + 0 }') || true
    if ((${systemd_version:-0} >= 250)); then
        verify_units
    else
        skip "systemd-analyze 250 or later is not in the PATH; the units in deploy/ were not checked."
    fi
}

check_python() {
    local sources
    step "ruff and mypy"
    if has_python_tools; then
        ruff check --quiet
        # mypy checks the same files as ruff, except for tests.
        mapfile -t sources < <(ruff check --show-files | xargs -d '\n' realpath --relative-to=. | grep -Ev '(^|/)(tests/|test_[^/]*$)')
        mypy "${sources[@]}"
        env -C sdk/python ruff check --quiet
        env -C sdk/python ruff format --check --quiet
        env -C sdk/python mypy
    else
        skip "the Python files were not checked: $NO_PYTHON"
    fi

    step "python3: tests of scripts/compare"
    if command -v python3 >/dev/null; then
        python3 -B -m unittest discover --buffer scripts/compare
    else
        skip "python3 is not in the PATH; scripts/compare was not tested."
    fi
}

check_javascript() {
    step "tsc, ESLint, Prettier, and whether the generated types and server/ui are current"
    if has_dashboard_tools && command -v eslint >/dev/null; then
        eslint --config tests/it/redis/eslint.config.js tests/it/redis tests/it/clients
        npm run --silent --prefix sdk/typescript lint
        npm run --silent --prefix server/dashboard lint
        npm run --silent --prefix server/dashboard check-built
    else
        skip "JavaScript and TypeScript were not checked: $NO_NODE"
    fi
}

# The checks that need no build of Rust. They use the time in which the build and the tests leave a
# core idle.
check_sources() {
    renice -n 19 -p "$BASHPID" >/dev/null
    step "mdbook"
    if command -v mdbook >/dev/null; then
        mdbook build docs/book
    else
        skip "mdbook is not in the PATH; \`cargo install mdbook\` installs it. The tests check the book's links and examples."
    fi

    step "cargo deny"
    if command -v cargo-deny >/dev/null; then
        cargo deny --log-level warn check bans licenses sources
    else
        skip "cargo-deny is not in the PATH; \`cargo install cargo-deny\` installs it. The dependencies' licences were not checked."
    fi

    check_python
    check_javascript
    check_scripts
}

build_tests() { cargo test --workspace --locked --no-run --quiet; }

check_rust() {
    cargo test --workspace --locked --doc --quiet
    nice -n 19 cargo clippy --workspace --all-targets --locked --quiet -- -D warnings
    # In the workspace, other crates turn the client's feature `tls` on.
    nice -n 19 cargo clippy --package quorate-client --no-default-features --locked --quiet -- -D warnings
    # The same holds for the server's feature `scripts`. This checks most libraries again, for which CI
    # has no time.
    [[ -n ${CI:-} ]] || nice -n 19 cargo clippy --package quorate-server --locked --quiet -- -D warnings
    RUSTDOCFLAGS='-D warnings' nice -n 19 cargo doc --workspace --no-deps --locked --quiet
}

test_clients() {
    QUORATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/debug/quorate")
    export QUORATE_BIN
    step "the Python client"
    if has_python_tools; then
        env -C sdk/python python3 -m pytest --quiet
    else
        skip "the Python client was not tested: $NO_PYTHON"
    fi

    step "the TypeScript client"
    if has_typescript_tools; then
        npm test --silent --prefix sdk/typescript
    else
        skip "the TypeScript client was not tested: $NO_NODE"
    fi

    step "the dashboard in a browser"
    if has_dashboard_tools && command -v chromium >/dev/null; then
        npm test --silent --prefix server/dashboard
    else
        skip "the dashboard's tests need chromium, and the packages from npm."
    fi
}

# can_mount: succeeds if this user can mount a file as a disk. Some containers forbid that even to
# root.
can_mount() {
    local dir status=0
    ((EUID == 0)) && command -v mkfs.ext4 >/dev/null || return 1
    dir=$(mktemp -d)
    { truncate -s 8M "$dir/image" && mkfs.ext4 -q "$dir/image" && mount -o loop "$dir/image" "$dir" && umount "$dir"; } \
        >/dev/null 2>&1 || status=1
    rm -rf "$dir"
    return "$status"
}

start build_tests

step "cargo fmt"
cargo fmt --all --check || note_failure "cargo fmt"

step "Python and npm packages"
install_tools
# The fault cases import the built client.
if has_typescript_tools; then npm run --silent --prefix sdk/typescript build; fi
start check_sources

step "cargo test --no-run"
finish build_tests
[[ ${failed[*]} != *build_tests* ]] || exit 1
# If these checks have ended, their findings need not wait for the tests.
kill -0 "${running[check_sources]}" 2>/dev/null || finish check_sources

# Most tests wait for servers, so more of them than cores can run at once.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) * 2))}

# run_tests ARGUMENT...: runs the tests that these arguments of libtest select.
if command -v cargo-nextest >/dev/null; then
    # nextest runs the tests of all crates side by side. With these two files it needs no lock on the
    # target directory, so the lints can run while the tests wait.
    cargo metadata --locked --format-version 1 >"$scratch/crates.json"
    cargo nextest list --workspace --locked --cargo-quiet --list-type binaries-only --message-format json >"$scratch/tests.json"
    run_tests() {
        cargo nextest run --cargo-metadata "$scratch/crates.json" --binaries-metadata "$scratch/tests.json" \
            --test-threads "$RUST_TEST_THREADS" -- "$@"
    }
else
    echo "cargo-nextest is not in the PATH; \`cargo install --locked cargo-nextest\` makes the next steps faster."
    # The timeout ends a run that hangs, so that the output shows which test it was.
    run_tests() { timeout --foreground 60m cargo test --workspace --locked --tests -- "$@"; }
fi

start check_rust

step "tests"
run_tests || note_failure tests

# The lint of the dashboard writes to the folder that its tests clear.
finish check_sources
start test_clients
# That takes the place of a test.
((RUST_TEST_THREADS <= 2)) || RUST_TEST_THREADS=$((RUST_TEST_THREADS - 1))

step "tests with TLS: kills, partitions, replacements and forged requests"
QUORATE_TEST_TLS=1 run_tests kills:: partitions:: members:: removals:: forgeries:: || note_failure "tests with TLS"

# Parts of the names of ignored tests to run.
ignored=()
can_isolate() { can_mount && unshare --net --mount --pid --fork true 2>/dev/null; }
if can_isolate; then
    ignored+=(root::)
else
    skip "tests on small disks and in namespaces (root::) need root, loop devices, mkfs.ext4 and unshare."
fi
if command -v chromium >/dev/null; then
    ignored+=(browser::)
else
    skip "tests in a browser (browser::) need chromium."
fi
# add_test TEST PROGRAM COMMAND...: adds the test if COMMAND succeeds.
add_test() {
    if "${@:3}" >/dev/null 2>&1; then ignored+=("$1"); else skip "the test $1 needs $2."; fi
}
add_test openssl_gets openssl openssl version
add_test an_expiring_http_certificate openssl openssl version
add_test the_expected_replies_are_those_of_redis redis-server redis-server --version
add_test random_commands_get_the_replies_of_redis redis-server redis-server --version
add_test scheduled_backups_to_s3 "moto for python3" python3 -c 'import moto.server'
can_package() { can_isolate && grep -qw overlay /proc/filesystems && cargo deb --version && command -v dpkg-shlibdeps; }
add_test the_debian_package "root on Debian, and cargo-deb" can_package
can_compose() { can_isolate && command -v jq && [[ $(docker-compose config --help) == *--format* ]]; }
add_test the_compose_file "root, jq and docker-compose 2 or later" can_compose
add_test zsh_offers_files zsh zsh --version
add_test fish_offers_files fish fish --version
add_test redis_cli_works redis-cli redis-cli --version
add_test redis_benchmark_works redis-benchmark redis-benchmark --version
add_test redis_py_works "redis-py 5 or later for python3" python3 -c 'import redis; redis.Redis(protocol=3)'
add_test ioredis_works "ioredis for node, in NODE_PATH" node -e 'require("ioredis")'
has_prometheus() { prometheus --version && promtool --version; }
add_test monitoring::prometheus:: "prometheus and promtool" has_prometheus
has_schemathesis() { command -v schemathesis && command -v openapi-spec-validator; }
add_test the_server_conforms_to_its_description "the packages that tests/it/hostile/requirements.txt pins" has_schemathesis
has_libraries() {
    python3 -c 'import django, flask_session, limits, redis' && node -e 'require("connect-redis"), require("redlock")'
}
add_test redis::libraries:: "the packages that tests/it/redis/libraries/ pins" has_libraries

ignored+=(clients::{network,refusals,servers,soak}::)
export QUORATE_TEST_CLIENTS=rust
if has_python_tools; then
    QUORATE_TEST_CLIENTS+=,python,python-asyncio
else
    skip "the fault cases did not run for Python: $NO_PYTHON"
fi
if has_typescript_tools; then
    QUORATE_TEST_CLIENTS+=,typescript
else
    skip "the fault cases did not run for TypeScript: $NO_NODE"
fi

step "tests that need other programs or root: ${ignored[*]}"
run_tests --ignored "${ignored[@]}" || note_failure "tests that need other programs or root"

finish test_clients

step "examples in the documentation, cargo clippy and cargo doc"
finish check_rust

if ((${#failed[@]})); then
    step "These checks failed"
    printf '%s\n' "${failed[@]}"
    exit 1
elif [[ -e $scratch/skipped ]]; then
    step "All checks passed, except that these did not run"
    cat "$scratch/skipped"
else
    step "All checks passed"
fi
