# shellcheck shell=bash
# The checks of `scripts/test.sh extra`, each with what it needs.

# shellcheck source=scripts/lib/rust_tests.sh
source scripts/lib/rust_tests.sh
# shellcheck source=scripts/lib/tools.sh
source scripts/lib/tools.sh

# Some containers forbid even root to mount a file as a disk.
can_mount() {
    mkdir -p "$scratch/disk" && truncate -s 8M "$scratch/image" && mkfs.ext4 -qF "$scratch/image" &&
        mount -o loop "$scratch/image" "$scratch/disk" && umount "$scratch/disk"
}

# has NEED…: succeeds if this machine meets each need. Most needs are the name of a program.
has() {
    local need
    for need; do
        case $need in
            root) ((EUID == 0)) && can_mount && unshare --net --mount --pid --fork true ;;
            pip-packages) [[ -d $TOOLS/modules ]] ;;
            npm-packages) has npm && ls -d {"$TOOLS",sdk/typescript,server/dashboard}/node_modules ;;
            predis) php -r 'require "Predis/autoload.php";' ;;
            7000-open-files) (ulimit -Sn 7000) ;;
            docker-compose-2) [[ $(docker-compose config --help) == *--format* ]] ;;
            systemd-250) systemd-analyze --version | awk 'NR == 1 { old = $2 + 0 < 250 } END { exit old }' ;;
            overlayfs) grep -qw overlay /proc/filesystems ;;
            git-history) git cat-file -e bee31b4b ;;
            *) command -v "$need" ;;
        esac >/dev/null 2>&1 || { missing=$need && return 1; }
    done
}

# check LANE 'NEED…' COMMAND…
check() {
    local needs
    read -ra needs <<<"$2"
    if has "${needs[@]}"; then queue "$1" "${*:3}" "${@:3}"; else skip 1 "${*:3} (needs $missing)"; fi
}

# ignored LANE 'NEED…' PATTERN…
ignored() {
    local needs wrapper=()
    read -ra needs <<<"$2"
    # Otherwise a test that creates a namespace copies the others' mounts, and keeps their disks alive.
    [[ $2 != root* ]] || wrapper=(unshare --mount)
    take ignored "${@:3}"
    if has "${needs[@]}"; then queue_taken "$1" "${wrapper[@]}"; else skip "${#taken[@]}" "${*:3} (needs $missing)"; fi
}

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
    cd sdk/python && ruff check && ruff format --check && mypy
}

# Before Python 3.12, unittest passes if it finds no test.
test_comparison_scripts() {
    python3 -B -m unittest discover --buffer scripts/compare 2>&1 | awk '{ print } /^Ran 0 / { exit 1 }'
}

queue_linters() {
    check units '' cargo fmt --all --check
    check units shellcheck lint_shell
    check units npm-packages npm run --prefix server/dashboard lint
    check units npm-packages npm run --prefix sdk/typescript lint
    check units npm-packages eslint --config tests/it/redis/eslint.config.js tests/it/redis tests/it/clients
    check units pip-packages lint_python
    check units python3 test_comparison_scripts
    check units python3 scripts/promises.sh names
    check units mdbook mdbook build docs/book
    check units cargo-deny cargo deny --log-level warn check bans licenses sources
    check units patch scripts/soak/sown-bugs.sh --check
    check units systemd-250 verify_systemd_units
    check units actionlint actionlint
}

# The compiler gets the time in which the tests wait.
clippy() { nice -n 19 cargo clippy --locked "$@" -- -D warnings; }

queue_builds() {
    check cargo '' clippy --workspace --all-targets
    # In the workspace, other crates turn the client's feature `tls` on.
    check cargo '' clippy --package quorate-client --no-default-features
    # The same holds for the server's feature `scripts`. This checks most libraries again, for which CI
    # has no time.
    [[ -n ${CI:-} ]] || check cargo '' clippy --package quorate-server
    check cargo '' env RUSTDOCFLAGS=-Dwarnings nice -n 19 cargo doc --workspace --no-deps --locked
    check cargo python3 scripts/promises.sh api
    check upgrade git-history short_form promises upgrade
}

with_server() { QUORATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/debug/quorate") "$@"; }

# Beside the clusters of other checks, the browser would get too little of the CPU.
queue_dashboard() {
    check clients npm-packages npm run --prefix server/dashboard check-built
    check clients 'npm-packages chromium' with_server npm test --prefix server/dashboard
}

queue_clients() {
    check clients pip-packages with_server env -C sdk/python python3 -m pytest --quiet
    check clients npm-packages with_server npm test --prefix sdk/typescript
    export QUORATE_TEST_CLIENTS=rust
    if has pip-packages; then QUORATE_TEST_CLIENTS+=,python,python-asyncio; else skip 1 "it::clients:: for Python"; fi
    if has npm-packages; then QUORATE_TEST_CLIENTS+=,typescript; else skip 1 "it::clients:: for TypeScript"; fi
    ignored clients cc it::clients::
}

# short_form SCRIPT [ARGUMENT…]: runs a scenario or a soak with the programs of the test build.
short_form() {
    QUORATE_TEST_PROGRAMS=${CARGO_TARGET_DIR:-target}/debug/examples QUORATE_TEST_QUICK=1 QUORATE_ROUNDS=3 \
        with_server env --default-signal "scripts/$1.sh" "${@:2}"
}

# scenario LANE 'NEED…' NAME [ARGUMENT…]
scenario() { LIMIT=600 check "$1" "$2" short_form "scenarios/$3" "${@:4}"; }

queue_scenarios() {
    local name
    for name in locks nodes secured; do scenario heavy 'root ip curl' "$name"; done
    scenario heavy 'root ip curl docker-compose-2' compose "${CARGO_TARGET_DIR:-target}/debug/quorate"
    scenario heavy 'root ip podman runc helm kubectl kube-apiserver etcd openssl' kubernetes
    scenario others 'npm-packages objdump' server-packages
    scenario heavy 'root overlayfs cargo-deb dpkg-shlibdeps' deb "${CARGO_TARGET_DIR:-target}/debug/quorate"
    scenario heavy pip-packages backup-s3
    for name in chat trading jobs upgrade; do scenario heavy '' "$name"; done
    for name in active passive recovery; do scenario others '' "$name"; done
    for name in doctor backup; do scenario others cc "$name"; done
    scenario others curl compatibility
    scenario others 'cc openssl' certificate
    for name in idle jitter jobs replacements; do check others git short_form "soak/$name" 1; done
    check others '' short_form soak/repair 1 kill
    check others '' short_form soak/failover 1
    for name in keys counters; do check others 'redis-server redis-benchmark' short_form soak/large-tables "$name" 2000; done
    check others weed short_form soak/history moments 3
    check others '' short_form soak/history costs 1
    check others '' short_form soak/history transfer 2000
    check heavy git short_form soak/recovery
    check clients pip-packages short_form soak/gunicorn 4
    check clients 'pip-packages npm-packages' short_form soak/client-speed 1 64
    check clients npm-packages short_form soak/express
}

# The drill judges pauses and elections, so nothing may run beside it. With this seed, its first
# round rotates a token and restarts the proxy.
queue_drill() {
    LIMIT=900 check heavy '' short_form drill --minutes 2.5 --seed 341 \
        --only rotate-ca,mode,rotate-token,restart-proxy,dns-down,partition,full-disk,kill,pause,reboot,power-cut,wipe
}

queue_ignored_tests() {
    # These keep a core busy, or need the default ports.
    ignored heavy 'root ip curl' it::root::names::
    ignored heavy curl it::book::console::

    ignored others 'root ip' it::root:: storage::{power_cut,rules}::root::
    ignored others 'curl openssl' it::callers::openssl_gets
    ignored others chromium it::web::browser::
    ignored others 'prometheus promtool' it::monitoring::prometheus::
    ignored others pip-packages it::hostile::schemathesis:: it::redis::clients::redis_py
    ignored others npm-packages it::redis::clients::ioredis
    ignored others predis it::redis::libraries::predis
    ignored others 'pip-packages npm-packages' it::redis::libraries::
    ignored others 'redis-cli redis-benchmark' it::redis::clients::redis_{cli,benchmark}
    ignored others redis-server it::redis::{,transactions::}the_expected_replies it::redis::{differential,shapes}::
    ignored others zsh it::command_line::completions::zsh
    ignored others fish it::command_line::completions::fish
    ignored others script it::locks::terminal::
    ignored others 7000-open-files it::{hostile::limits,web::places}::idle_connections it::hostile::peers::foreign
    # Other tests start these as their child processes.
    take ignored storage::{damage::worker,power_cut::writer,rules::directory::holder}_process
    [[ ! -s $scratch/ignored ]] || fail "scripts/lib/extra.sh does not name these ignored tests: $(<"$scratch/ignored")"
}
