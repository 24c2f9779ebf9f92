#!/usr/bin/env bash
# Runs all checks that a change must pass: format, lints, documentation, shell scripts and tests.
#
# Takes no arguments. Builds in target/ (or CARGO_TARGET_DIR). Some tests need root, loop devices
# and mkfs.ext4, Chromium, openssl, Prometheus, schemathesis, or Redis and its clients. `cargo test`
# reports them as ignored. This script runs them if possible, and otherwise prints that it skips them.
#
# Needs cargo, rustfmt and clippy. Uses cargo-nextest, mdbook, cargo-deny, shellcheck,
# systemd-analyze, python3, ruff, mypy and ESLint if they are installed, and the dashboard's tools
# after `npm ci --prefix dashboard`. Exit code 0: all checks passed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

step() { printf '\n== %s (after %s s)\n' "$*" "$SECONDS"; }

(($# == 0)) || { echo "test.sh takes no arguments; for one test: cargo test --workspace NAME" >&2 && exit 2; }

scratch=$(mktemp -d) linter=
trap '[[ -z $linter ]] || kill -- "-$linter" 2>/dev/null || true; rm -rf "$scratch"' EXIT

# start_linter FUNCTION: runs it beside the next steps. It has a process group of its own, so that the
# trap can end all of it.
start_linter() {
    set -m
    "$1" </dev/null >"$scratch/findings" 2>&1 &
    linter=$!
    set +m
}
# finish_linter: waits for it, and fails with its output if it has failed.
finish_linter() {
    wait "$linter" || { cat "$scratch/findings" >&2 && exit 1; }
    linter=
}

lint_dashboard() { npm run --silent --prefix dashboard lint && npm run --silent --prefix dashboard check-built; }
has_dashboard_tools() { command -v npm >/dev/null && [[ -x dashboard/node_modules/.bin/vite ]]; }
# The steps up to the build use only one core.
if has_dashboard_tools; then start_linter lint_dashboard; fi

step "cargo fmt"
cargo fmt --all --check

step "mdbook"
if command -v mdbook >/dev/null; then
    mdbook build docs/book
else
    echo "SKIPPED: mdbook is not in the PATH; \`cargo install mdbook\` installs it. The tests check the book's links and examples."
fi

step "cargo deny"
if command -v cargo-deny >/dev/null; then
    cargo deny --log-level warn check bans licenses sources
else
    echo "SKIPPED: cargo-deny is not in the PATH; \`cargo install cargo-deny\` installs it. The dependencies' licences were not checked."
fi

step "shellcheck"
scripts=(.ci/run deploy/debian/{postinst,prerm,postrm})
while IFS= read -r script; do scripts+=("$script"); done < <(find scripts -name '*.sh' | sort)
if command -v shellcheck >/dev/null; then
    shellcheck -x "${scripts[@]}"
else
    echo "SKIPPED: shellcheck is not in the PATH; ${#scripts[@]} scripts were not checked."
fi

step "the sown bugs of the simulator still apply"
scripts/soak/sown-bugs.sh --check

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

step "systemd-analyze verify"
systemd_version=$(systemd-analyze --version 2>/dev/null | awk 'NR == 1 { print $2 + 0 }') || true
if ((${systemd_version:-0} >= 250)); then
    verify_units
else
    echo "SKIPPED: systemd-analyze 250 or later is not in the PATH; the units in deploy/ were not checked."
fi

step "ruff and mypy"
if command -v ruff >/dev/null && command -v mypy >/dev/null; then
    ruff check --quiet
    # mypy checks the same files as ruff, except for tests.
    mapfile -t sources < <(ruff check --show-files | xargs -d '\n' realpath --relative-to=. | grep -Ev '(^|/)(tests/|test_[^/]*$)')
    mypy "${sources[@]}"
else
    echo "SKIPPED: ruff or mypy is not in the PATH; \`pip install ruff mypy\` installs them. The Python files were not checked."
fi

step "ESLint"
if command -v eslint >/dev/null; then
    eslint tests/it/redis
else
    echo "SKIPPED: eslint is not in the PATH; .ci/run installs it. The JavaScript of the tests was not checked."
fi

step "python3: tests of scripts/compare"
if command -v python3 >/dev/null; then
    python3 -B -m unittest discover --buffer scripts/compare
else
    echo "SKIPPED: python3 is not in the PATH; scripts/compare was not tested."
fi

step "dashboard: tsc, ESLint, Prettier, and whether server/ui is current"
if has_dashboard_tools; then
    finish_linter
else
    echo "SKIPPED: \`npm ci --prefix dashboard\` installs the dashboard's tools. Its sources were not checked."
fi

# Most tests wait for servers, so more of them than cores can run at once.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) * 2))}

step "cargo test --no-run"
cargo test --workspace --locked --no-run --quiet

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

lint() {
    cargo test --workspace --locked --doc --quiet
    nice -n 19 cargo clippy --workspace --all-targets --locked --quiet -- -D warnings
    # In the workspace, other crates turn the client's feature `tls` on.
    nice -n 19 cargo clippy --package quorate-client --no-default-features --locked --quiet -- -D warnings
    # The same holds for the server's feature `scripts`. This checks most libraries again, for which CI
    # has no time.
    [[ -n ${CI:-} ]] || nice -n 19 cargo clippy --package quorate-server --locked --quiet -- -D warnings
    RUSTDOCFLAGS='-D warnings' nice -n 19 cargo doc --workspace --no-deps --locked --quiet
}
start_linter lint

step "tests"
run_tests

step "tests with TLS: kills, partitions, replacements and forged requests"
QUORATE_TEST_TLS=1 run_tests kills:: partitions:: members:: removals:: forgeries::

# Parts of the names of ignored tests to run.
ignored=()
can_isolate() { can_mount && unshare --net --mount --pid --fork true 2>/dev/null; }
if can_isolate; then
    ignored+=(root::)
else
    echo "SKIPPED: tests on small disks and in namespaces (root::) need root, loop devices, mkfs.ext4 and unshare."
fi
if command -v chromium >/dev/null; then
    ignored+=(browser::)
else
    echo "SKIPPED: tests in a browser (browser::) need chromium."
fi
# add_test TEST PROGRAM COMMAND...: adds the test if COMMAND succeeds.
add_test() {
    if "${@:3}" >/dev/null 2>&1; then ignored+=("$1"); else echo "SKIPPED: the test $1 needs $2."; fi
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

step "tests that need other programs or root: ${ignored[*]}"
if ((${#ignored[@]})); then run_tests --ignored "${ignored[@]}"; fi

step "the dashboard in a browser"
if has_dashboard_tools && command -v chromium >/dev/null; then
    QUORATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/debug/quorate") npm test --silent --prefix dashboard
else
    echo "SKIPPED: the dashboard's tests need chromium, and \`npm ci --prefix dashboard\`."
fi

step "examples in the documentation, cargo clippy and cargo doc"
finish_linter

step "All checks passed"
