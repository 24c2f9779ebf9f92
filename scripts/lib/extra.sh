# shellcheck shell=bash
# The checks of `scripts/test.sh extra` and `long`, each with what it needs.

source scripts/lib/needs.sh

# The root directory has stubs, so that this machine's own units and programs do not matter.
verify_systemd_units() {
    local root=$scratch/systemd units=$scratch/systemd/etc/systemd/system
    install -D -m 644 -t "$units" deploy/*.service
    install -D /bin/true "$root/usr/local/bin/quorate"
    echo '[Unit]' >"$units/sysinit.target"
    systemd-analyze verify --root="$root" --man=no "$units"/*.service 2>&1 | tee "$root/findings"
    # An unknown setting is only a warning, with exit code 0.
    [[ ! -s $root/findings ]]
}

lint_shell() { find scripts tests -name '*.sh' -exec shellcheck -x .ci/run deploy/debian/{postinst,prerm,postrm} {} +; }

lint_python() {
    ruff check
    # mypy checks the same files as ruff, except for tests.
    ruff check --show-files | xargs -d '\n' realpath --relative-to=. | grep -Ev '(^|/)(tests/|test_[^/]*$)' | xargs -d '\n' mypy
    local package
    for package in sdk/{python,patroni}; do (cd "$package" && ruff check && ruff format --check && mypy); done
}

# Before Python 3.12, unittest passes if it finds no test.
test_comparison_scripts() {
    python3 -B -m unittest discover --buffer scripts/compare 2>&1 | awk '{ print } /^Ran 0 / { exit 1 }'
}

queue_linters() {
    check units '' cargo fmt --all --check
    check units shellcheck lint_shell
    check units npm-packages npm run --prefix server/dashboard lint
    check units npm-packages npm run --prefix server/dashboard check-built
    check units npm-packages npm run --prefix sdk/typescript lint
    check units npm-packages eslint --config tests/it/redis/eslint.config.js tests/it/{redis,clients} benches/{features,queues}
    check units pip-packages lint_python
    check units python3 test_comparison_scripts
    check units python3 scripts/promises.sh names
    check units mdbook mdbook build docs/book
    check units cargo-deny cargo deny --log-level warn check bans licenses sources
    check units python3 scripts/licences.py --check
    check units patch scripts/soak/sown-bugs.sh --check
    check units systemd-250 verify_systemd_units
    check units actionlint actionlint
}

# The compiler gets the time in which the tests wait.
clippy() { nice -n 19 cargo clippy --locked "$@" -- -D warnings; }

# For documentation tests, cargo gives rustdoc the libraries that are built already, whereas `cargo doc` would
# check them all again. So this wrapper turns those tests into a check for broken links.
check_doc_comments() {
    install -D /dev/stdin "$scratch/doc/rustdoc" <<'END'
#!/usr/bin/env bash
for word; do [[ $word == --test ]] || words+=("$word"); done
RUSTC_BOOTSTRAP=1 exec rustdoc "${words[@]}" -Z unstable-options --output-format json \
    --document-hidden-items -D warnings -o "${0%/*}"
END
    RUSTDOC=$scratch/doc/rustdoc nice -n 19 cargo test "${SHARED_BUILD[@]}" --locked --doc --quiet
}

queue_builds() {
    check cargo '' clippy --workspace --all-targets
    check cargo '' clippy --package quorate-client --no-default-features
    check cargo protoc clippy --manifest-path benches/peer-load/Cargo.toml --target-dir "${CARGO_TARGET_DIR:-target}/peer-load"
    LIMIT=900 check cargo '' check_doc_comments
    LIMIT=900 check cargo git-history scripts/promises.sh rust
}

# Beside the clusters of other checks, the browser would get too little of the CPU.
queue_dashboard() {
    check clients 'npm-packages chromium' with_server npm test --prefix server/dashboard
}

queue_clients() {
    check clients pip-packages with_server env -C sdk/python python3 -m pytest --quiet
    check clients pip-packages test_example shop
    check clients npm-packages with_server npm test --prefix sdk/typescript
    check clients 'git-history pip-packages npm-packages' scripts/promises.sh clients
    export QUORATE_TEST_CLIENTS=rust
    if has pip-packages; then QUORATE_TEST_CLIENTS+=,python,python-asyncio; else skip 1 "it::clients:: for Python"; fi
    if has npm-packages; then QUORATE_TEST_CLIENTS+=,typescript; else skip 1 "it::clients:: for TypeScript"; fi
    ignored clients cc it::clients::
}

queue_promises() {
    scenario clients '' upgrade
    scenario clients curl compatibility
}

queue_patroni() {
    LIMIT=600 check clients 'pip-packages initdb' with_server env -C sdk/patroni python3 -B -m pytest --quiet -p no:cacheprovider
}

queue_scenarios() {
    local name
    for name in active passive recovery; do scenario others '' "$name"; done
    for name in doctor backup; do scenario others cc "$name"; done
    scenario others 'cc openssl' certificate
}

queue_ignored_tests() {
    # These keep a core busy, or need the default ports.
    ignored heavy 'root ip curl' it::root::names::
    ignored heavy root it::root::memory::
    ignored heavy curl it::book::console::

    ignored others 'root ip' it::root:: storage::{power_cut,rules}::root::
    ignored others 'root ip nc openssl' linked::advice::
    ignored others 'curl openssl' it::callers::openssl_gets
    ignored others chromium it::web::browser::
    ignored others 'prometheus promtool' it::monitoring::prometheus::
    ignored others pip-packages it::hostile::schemathesis:: it::redis::clients::redis_py
    ignored others npm-packages it::redis::clients::ioredis
    ignored others predis it::redis::libraries::predis
    ignored others 'pip-packages npm-packages' it::redis::libraries::
    ignored others 'redis-cli redis-benchmark' it::redis::clients::redis_{cli,benchmark}
    ignored others redis-server it::redis::{,transactions::}the_expected_replies it::redis::{differential,shapes}::
    ignored others 'redis-server redis-cli' it::history::transfer::
    ignored others zsh it::command_line::completions::zsh
    ignored others fish it::command_line::completions::fish
    ignored others script it::locks::terminal::
    ignored others 7000-open-files it::{hostile::limits,web::places}::idle_connections linked::peers::foreign
    # The tiers `extra` and `release` run these.
    take ignored it::clients:: it::node::stopping::
    # Other tests start these as their child processes.
    take ignored storage::{damage::worker,power_cut::writer,rules::directory::holder,rules::repairs::threadless}_process
    [[ ! -s $scratch/ignored ]] || fail "scripts/lib/extra.sh does not name these ignored tests: $(<"$scratch/ignored")"
}
