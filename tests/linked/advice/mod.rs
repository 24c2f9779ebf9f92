//! Tests the doctor's advice. For each finding that is an error, one test causes it, runs the commands that the
//! doctor has printed, and waits until no error is left. Where only a person can act, the test does that.

mod capacity;
mod data;
mod directories;
mod doctor;
mod machines;
mod upkeep;

use quorate_harness::net;
use quorate_server::doctor::finding;

pub(crate) use self::doctor::Doctor;

/// Gives each test the name of its kind, so that no kind counts twice. A test that says what it needs gets its
/// own namespaces, and is left to `scripts/test.sh long`.
macro_rules! tests {
    ($($kind:ident: $test:path $(, $needs:literal)?;)*) => {
        $(tests!(@one $kind $test $(, $needs)?);)*
        const _: () = assert!(
            [$(stringify!($kind)),*].len() == finding::ERRORS,
            "each finding that is an error needs a test of its advice"
        );
    };
    (@one $kind:ident $test:path) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        #[expect(non_snake_case, reason = "it has the name of its kind")]
        async fn $kind() {
            $test(finding::$kind).await;
        }
    };
    (@one $kind:ident $test:path, $needs:literal) => {
        #[test]
        #[ignore = $needs]
        #[expect(non_snake_case, reason = "it has the name of its kind")]
        fn $kind() {
            net::enter(concat!("advice::", stringify!($kind)), || $test(finding::$kind));
        }
    };
}

tests! {
    SILENT: machines::start_a_node;
    NO_PRIMARY: machines::start_a_majority;
    DOWN: machines::restart_a_node;
    HELD: machines::release_a_server;
    FOREIGN: machines::replace_the_disk_of_another_cluster;
    NO_ELECTION: machines::wait_for_an_election;
    CUT_OFF: machines::open_a_firewall, "needs root and nc";
    NO_ADDRESS: machines::repair_dns, "needs root";

    FULL_DISK: capacity::free_the_disk_of_a_follower, "needs root";
    NO_ROOM_TO_WRITE: capacity::free_the_only_disk, "needs root";
    NO_ROOM_TO_CATCH_UP: capacity::make_room_for_a_snapshot, "needs root";
    NO_ROOM_TO_COMMIT: capacity::make_room_for_a_snapshot_that_the_quorum_needs, "needs root";
    STATE_FULL: capacity::raise_the_quota;
    MEMORY_FULL: capacity::add_memory;
    MEMORY_WASTED: capacity::restart_the_servers;

    HASHES_DIFFER: data::complete_a_majority;
    NO_MAJORITY: data::choose_the_right_server;
    DAMAGED_TABLES: data::mend_a_value;
    SERVICE_PANICKED: crate::panics::a_panic_without_a_dry_run_is_named_and_a_mended_build_continues;

    NOT_SERVED: upkeep::finalize;
    BACKUP_DESTINATION: upkeep::correct_the_location;
    BACKUP_MISSING: upkeep::choose_another_location;
    CERTIFICATE: upkeep::let_the_server_renew;
    HTTP_CERTIFICATE: upkeep::replace_the_certificate, "needs root and openssl";

    DAMAGED: directories::rejoin_a_damaged_server;
    DAMAGED_NODE: directories::start_a_damaged_node;
    FENCED: directories::replace_a_removed_server;
    FENCED_NODE: directories::start_a_fenced_node;
    MIXED_IDENTITIES: directories::replace_a_copied_server;
    MIXED_NODES: directories::replace_a_copied_node;
}
