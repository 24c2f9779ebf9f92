# shellcheck shell=bash
# The tests of plain `scripts/test.sh`. Every new user runs them, so they must be quick, pass on a busy
# machine, and need no fixed port.

# Unit tests compile their crate again, so those of the largest crates are in `rest`. So are those of the policy,
# which are optimised, and build a model checker.
# shellcheck disable=SC2034 # for scripts/test.sh
readonly BASIC_TARGETS=(--lib --test={golden,it,seeds,tickets} --exclude=quorate-{client,cluster,policy,server,program})
# shellcheck disable=SC2034 # for scripts/test.sh
readonly BASIC_LEAVES_OUT='This command leaves out:
  the other tests that need only Rust                               scripts/test.sh all
  linters, clients and compatibility                                scripts/test.sh extra
  nodes under faults, the browser, and the tests that need root     scripts/test.sh long
  packages, containers, Kubernetes, the upgrade and soak tests      scripts/test.sh release'

# A test on a real cluster for each feature of the README. The slow ones come first.
readonly FEATURE_TESTS=(
    it::local_cluster::the_demo_                        # the cluster script
    it::node::peers::the_same_command_                  # nodes, mTLS, and refills of wiped disks
    it::kills::no_add_is_lost_when_servers_are_killed   # durability, in both modes
    it::histories::histories_are_linearizable_while_the # linearizable reads
    it::retries::a_retry_gets_the_first_reply_from_     # exactly once, and snapshots
    it::manager::the_manager_promotes_learners          # the manager
    it::detectors::a_killed_server_is_reported          # the LFD and the GFD
    it::membership::a_server_joins_is_promoted          # learners and voters
    it::passive::in_passive_mode_                       # passive mode
    it::dev::a_survivor_explains_an_outage              # the dashboard
    it::monitoring::roles::                             # metrics
    it::history::archive::an_impossible_moment          # backups and the archive
    it::history::transfer::a_round_trip                 # export and import
    it::cli::{counters,registers}                       # add, minus and texts
    it::cli::a_bench_prints                             # commit latency
    it::keys::{keys_expire,a_take_waits}                # watches and rate limits
    it::locks::fences::a_command_carries                # fenced locks
    it::jobs::commands::the_output_and_errors           # job queues
    it::chat::a_killed_client_receives                  # the chat
    it::exchange::the_front_end_caches                  # the exchange
    it::redis::replies_are_like                         # the Redis port
    tickets::                                           # a service of your own
)

# These search through many random or all possible histories, which takes long. They are in `rest`.
readonly MODEL_TESTS=('quorate_services::tests::.*_model::' golden::the_rows_of_replies)

# each_basic_test FUNCTION OTHER: calls FUNCTION LANE PATTERN… for all these tests, and OTHER for the models, and
# for the pin that needs a second program.
each_basic_test() {
    "$2" units "${MODEL_TESTS[@]}"
    "$2" processes it::pins::golden::panics
    "$1" processes "${FEATURE_TESTS[@]}" it::pins::golden:: quorate_storage::
    "$1" units seeds::a_seed_always golden:: \
        quorate_{agent,api,backup,lua,machine,ports,redis,resolver,service,services,standby,text,tls}::
}
