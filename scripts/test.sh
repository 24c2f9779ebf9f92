#!/usr/bin/env bash
# Runs the tests. CONTRIBUTING.md has examples.
#
#   scripts/test.sh               most unit tests, the golden scripts, a seed of the simulator, and
#                                 each feature on a real cluster
#   scripts/test.sh all           every test that needs only Rust
#   scripts/test.sh rest          the tests of `all` that neither the first command nor `long` runs
#   scripts/test.sh extra         linters, the clients and the promises
#   scripts/test.sh long          the long tests of `all`, the browser, the scenarios, and the tests that
#                                 need other programs or root, which `cargo test` ignores
#   scripts/test.sh release       packages, containers, Kubernetes, the upgrade from the last release, the long
#                                 scenarios and searches, and the short forms of the drills and soak tests
#   scripts/test.sh quick         the format, and the unit and simulated tests
#   scripts/test.sh [extra] NAME  the tests, or the ignored ones, whose names begin with NAME, such as
#                                 it::kills:: or quorate_client::. It may end in a regular expression.
#
# Exit codes: 0 nothing failed, 1 a check failed or a selection was empty, 2 wrong arguments.
set -euo pipefail

if [[ ! $* =~ ^(|all|rest|extra|long|release|quick|(extra\ )?[a-z_-]+::[^\ ]*)$ ]]; then
    sed -n '2,/^set -/s/^# \?//p' "${BASH_SOURCE[0]}" >&2
    exit 2
fi
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/lib/basic.sh
source scripts/lib/extra.sh
source scripts/lib/release_checks.sh

# Tests on real processes, sockets or disks mostly wait, so more of them than cores can run at once.
cores=$(nproc)
WIDTH=([processes]=$((cores * 2)) [units]=$cores [others]=$cores [shared]=$((cores + 1)))
# The examples are programs that some tests start.
readonly ALL_TESTS=(build --tests --example={buggy,cloakroom,fragile,guard,next_version,turnstile})

# The slowest tests. Most search through many histories, or run a dozen processes with the timeouts of production.
readonly LONG_TESTS=(
    it::node::{failover,lineage,migration,peers,recovery,repair,rotation,stopping}::
    it::{chaos,dev,dev_watch,histories,kills,lists,local_cluster,manager,recovery}::
    it::jobs::deaths:: it::chat::{a_crowd,input::a_chat_from_a_pipe} it::callers::ten_thousand
    it::threads::threads_start_under_load quorate_server::tests::memory::clients_keep_most
    cluster::{checkpoints::a_repair_may,snapshots::an_install_may}
    linked::advice:: quorate_policy::epochs::model:: seeds::a_search
)

# The next three functions use one narrow lane. An idle cluster takes CPU time too, so a slow machine that runs
# many clusters spends its time on heartbeats and elections.
queue_long_tests() {
    tests shared "${LONG_TESTS[@]}"
    repeat_with QUORATE_TEST_TLS=1 shared it::kills:: cluster::{partitions,members,removals,forgeries}::
}

queue_rest() {
    queue shared doctests cargo test "${SHARED_BUILD[@]}" --locked --doc
    tests shared .
    skip "$(grep -cv '^storage::.*_process$' "$scratch/ignored")" "the tests of \`scripts/test.sh extra\` and \`long\`"
}

# share LANE PATTERN…: as `tests`, but in the shared lane.
share() { tests shared "${@:2}"; }

prepare_extra() {
    install_tools
    # The fault cases import the built client.
    if has npm-packages; then npm run --silent --prefix sdk/typescript build; fi
    build_tests "${ALL_TESTS[@]}" --example={driver,drill,scenario,soak,workers}
    # These tiers test the program with its default features, and so with jemalloc.
    cargo build --workspace --locked --bin quorate
}

case $* in
    '')
        build_program
        build_tests test --no-run "${BASIC_TARGETS[@]}"
        each_basic_test tests omit
        left_out=$BASIC_LEAVES_OUT
        ;;
    all)
        build_tests "${ALL_TESTS[@]}"
        each_basic_test share share
        queue_long_tests
        queue_rest
        ;;
    rest)
        build_tests "${ALL_TESTS[@]}"
        each_basic_test omit share
        omit shared "${LONG_TESTS[@]}"
        queue_rest
        ;;
    extra)
        prepare_extra
        queue_builds
        queue_linters
        queue_clients
        queue_promises
        ;;
    long)
        prepare_extra
        each_basic_test omit omit
        queue_long_tests
        run_checks
        queue_dashboard
        run_checks
        queue_patroni
        queue_scenarios
        queue_ignored_tests
        ;;
    release)
        prepare_extra
        queue_other_builds
        run_checks
        check cargo git-history short_form scenarios/upgrade "$RELEASE"
        queue_packages
        queue_long_runs
        queue_soaks
        run_checks
        queue_drills
        ;;
    quick)
        queue units "cargo fmt" cargo fmt --all --check
        build_tests test --no-run --lib --bin quorate-sim --test cluster --test golden
        WIDTH[units]=$((cores * 2))
        tests units .
        ;;
    extra\ *)
        prepare_extra
        ignored others '' "$2"
        ;;
    *)
        [[ $1 != it::* ]] || build_program
        case $1 in
            quorate-sim::*) build_tests test --no-run --bin quorate-sim ;;
            quorate*) build_tests test --no-run --lib ;;
            *) build_tests test --no-run --test "${1%%::*}" ;;
        esac
        tests processes "$1"
        ;;
esac
run_checks
