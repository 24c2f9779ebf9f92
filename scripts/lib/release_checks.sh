# shellcheck shell=bash
# The checks of `scripts/test.sh release`, each with what it needs. The functions need extra.sh.

source scripts/lib/packages.sh
source scripts/lib/releases.sh

queue_packages() {
    check units 'cargo-deny advisory-db' cargo deny --log-level warn --offline check advisories
    scenario heavy 'root ip curl docker-compose-2' compose "${CARGO_TARGET_DIR:-target}/debug/quorate"
    scenario heavy 'root ip podman runc helm kubectl kube-apiserver etcd openssl' kubernetes
    scenario heavy 'root overlayfs cargo-deb dpkg-shlibdeps' deb "${CARGO_TARGET_DIR:-target}/debug/quorate"
    # These install several packages and run their examples, so they get the time limit of a build.
    check others 'npm-packages objdump' short_form scenarios/server-packages
    check others 'git python3 npm' short_form scenarios/packages
}

# In the workspace, a crate also gets the features that other crates turn on. A published one must do without.
check_each_crate_alone() {
    local crates crate
    crates=$(published_crates .)
    for crate in $crates; do clippy --package "$crate"; done
}

build_last_release() (
    # shellcheck source=/dev/null # it sets SHARED_BUILD again, to the same value
    source scripts/lib/process.sh
    release_program "$RELEASE"
)

# These have the lowest priority, so beside the other checks they would use up their time limits.
queue_other_builds() {
    check cargo git-history build_last_release
    # The next two analyse most libraries again. `extra` runs rustdoc only on the libraries.
    check cargo python3 check_each_crate_alone
    check cargo '' env RUSTDOCFLAGS=-Dwarnings nice -n 19 cargo doc --workspace --no-deps --locked
}

optimised() { PROGRAM_DIR=drill short_form "$@"; }

# These judge pauses and elections, so they need an optimised program, and nothing may run beside them.
queue_drills() {
    cargo build --locked --profile drill --bin quorate
    check heavy '' optimised soak/failover 1
    # With this seed, the first round rotates a token and restarts the proxy.
    LIMIT=900 check heavy '' optimised drill --minutes 2.5 --seed 341 \
        --only rotate-ca,mode,rotate-token,restart-proxy,dns-down,partition,full-disk,kill,pause,reboot,power-cut,wipe
    LIMIT=900 check heavy 'root ip nginx' optimised drill --hard --minutes 1.5 --seed 1 --only clock-step,copy,wrong-mtu
    LIMIT=900 check heavy 'root ip' optimised drill --calm --minutes 1.5 --seed 1 --only refill,cpu-quota
}

queue_long_runs() {
    local name
    queue units "more seeds" "${CARGO_TARGET_DIR:-target}/debug/quorate-sim" --seeds 5..14
    repeat_with QUORATE_TEST_ALL_DAMAGE=1 units storage::damage::{table,log}_files quorate_storage::log::tests::damage::
    for name in locks nodes secured; do scenario heavy 'root ip curl' "$name"; done
    ignored others '' it::node::stopping::
    scenario heavy pip-packages backup-s3
    for name in chat trading jobs; do scenario heavy '' "$name"; done
}

queue_soaks() {
    local name
    for name in idle jitter jobs replacements; do check others git short_form "soak/$name" 1; done
    check others '' short_form soak/repair 1 kill
    # As a test, criterion runs each benchmark once.
    check cargo '' with_server cargo test "${SHARED_BUILD[@]}" --locked --bench commit_latency
    for name in keys counters; do check others 'redis-server redis-benchmark' short_form soak/large-tables "$name" 2000; done
    # Each of these keeps two cores busy. Side by side, their servers only hold elections.
    check heavy weed short_form soak/history moments 3
    check heavy weed short_form soak/history epochs
    check heavy git short_form soak/history day
    check others '' short_form soak/history costs 1
    check others '' short_form soak/history transfer 2000
    check heavy git short_form soak/recovery
    check heavy root short_form soak/fill large-values
    check heavy 7000-open-files short_form soak/overload 4 20000
    check heavy '' short_form soak/waiters 200 1
    check clients pip-packages short_form soak/gunicorn 4
    check clients 'pip-packages initdb' short_form soak/patroni 3
    check clients 'pip-packages npm-packages' short_form soak/client-speed 1 64
    check clients npm-packages short_form soak/express
    check clients 'pip-packages initdb' test_example outbox
    check heavy 'npm python3 redis-server' short_form soak/queues --rounds 1 --backlogs 3000
}
