//! Runs golden scripts on two replicas of the machine, and compares them.
//!
//! After an intended change, run `UPDATE_GOLDENFILES=1 scripts/test.sh golden::`, and review
//! the diff.

mod atomic;
mod bounds;
mod coordination;
mod limits;
mod panics;
mod script;
mod services;
mod versions;

use quorate_machine::access::{AccessCommand, Authority};
use quorate_machine::delta::{
    ACCESS_SERVICE, Author, Command, DeltaResult, Outcome, SESSION_SERVICE, SYSTEM_SERVICE, encode_entry,
};
use quorate_machine::versions::{VERSION_3, Versions};
use quorate_machine::{ApplyError, MAX_SESSIONS, SessionReply, SystemCommand, id_base, supports};
use quorate_service::codec;
use quorate_service::tables::row_hash;
use quorate_testing::Replicas;
use services::registry;
use test_each_file::test_each_path;

test_each_path! { in "machine/tests/testdata" as scripts => run }

fn run(path: &std::path::Path) {
    goldenscript::run(&mut script::Runner::new(), path).expect("the script runs");
}

fn system(command: SystemCommand) -> Command {
    Command::sessionless(SYSTEM_SERVICE, codec::encode(&command))
}

fn access(command: AccessCommand) -> Command {
    Command::sessionless(ACCESS_SERVICE, codec::encode(&command))
}

fn reply(value: impl serde::Serialize) -> DeltaResult {
    DeltaResult::Reply(codec::encode(&value)[..].into())
}

/// The hash of all rows but that of the versions, which changes with each new command.
fn hash_without_versions(replicas: &Replicas) -> u128 {
    let rows = replicas.rows().iter().filter(|(key, _)| !key.starts_with(b"system\0versions\0"));
    rows.fold(0, |sum, (key, value)| sum.wrapping_add(row_hash(key, value)))
}

/// Not a golden script, because it opens 100,000 sessions.
#[test]
fn sessions_are_bounded() {
    let mut replicas = Replicas::new(registry());
    let open = || script::open(None, None);
    for _ in 0..MAX_SESSIONS / 1_000 {
        let entry: Vec<Command> = (0..1_000).map(|_| open()).collect();
        let outcomes = replicas.apply(0, &entry);
        assert!(outcomes.iter().all(|outcome| matches!(outcome.result, DeltaResult::Reply(_))));
    }
    let refused = |result: &DeltaResult| match result {
        DeltaResult::Refused(refusal) => (refusal.code.clone(), refusal.status),
        other => panic!("{other:?}"),
    };
    let outcomes = replicas.apply(0, &[open(), script::open(Some("a name"), None)]);
    for outcome in &outcomes {
        assert_eq!(refused(&outcome.result), ("too_many_sessions".to_owned(), 429));
    }
    // Each tick expires some of the sessions, which makes room for new ones.
    let outcomes = replicas.apply(60_000, &[system(SystemCommand::Tick), open()]);
    assert!(matches!(outcomes[1].result, DeltaResult::Reply(_)), "{outcomes:?}");
}

/// Clients with many commands in flight, whose commands arrive in any order and more than once. The
/// second replica has no memory of earlier entries, but must store the replies in the same rows.
/// The hash is pinned because servers of different builds compare their states.
#[test]
fn the_rows_of_replies_depend_only_on_the_log() {
    let mut random = {
        let mut state = 7_u64;
        move |below: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % below
        }
    };
    let released = Versions { cluster: VERSION_3, ..registry().versions().clone() };
    let mut replicas = Replicas::with_versions(registry(), &released);
    let sessions = 3;
    replicas.apply(0, &vec![script::open(None, None); sessions]);
    // For each session: the next sequence, and those whose replies have not arrived.
    let mut clients = vec![(1_u64, Vec::<u64>::new()); sessions];
    for round in 0..600 {
        let mut entry = Vec::new();
        for _ in 0..=random(4) {
            let session = random(sessions as u64) as usize;
            let (next, waiting) = &mut clients[session];
            for _ in 0..random(if round % 50 == 0 { 300 } else { 30 }) {
                waiting.push(*next);
                *next += 1;
            }
            let acked = waiting.iter().min().map_or(*next, |lowest| *lowest) - 1;
            // Some commands come later, and some come again.
            for sequence in waiting.iter() {
                if random(3) == 0 {
                    continue;
                }
                let mut command = Command::sessionless("tally", vec![1, 0, (sequence % 100) as u8]);
                (command.session, command.sequence, command.acked) = (session as u64 + 1, *sequence, acked);
                let place =
                    if random(4) == 0 { random(entry.len() as u64 + 1) as usize } else { entry.len() };
                entry.insert(place, command);
            }
            // Some of the replies arrive.
            let arrived = random(5);
            waiting.retain(|_| random(4) >= arrived);
        }
        replicas.apply(0, &entry);
    }
    replicas.reopen();
    assert_eq!(
        hash_without_versions(&replicas),
        249_208_081_835_187_009_526_312_825_206_898_929_329,
        "the rows have changed"
    );
}

/// Old snapshots have rows of these kinds.
#[test]
fn the_rows_of_tokens_do_not_change() {
    let released = Versions { cluster: VERSION_3, ..registry().versions().clone() };
    let mut replicas = Replicas::with_versions(registry(), &released);
    let create = |name: &str, ttl_ms| {
        let (name, allow) = (name.to_owned(), vec!["tally:a*=write".parse().unwrap()]);
        access(AccessCommand::CreateToken { hash: [name.len() as u8; 32], name, allow, ttl_ms })
    };
    let authority = Authority { certificates: vec![vec![1, 2]], sealed_key: vec![3] };
    replicas.apply(
        5,
        &[
            access(AccessCommand::SetAuthority(authority)),
            create("ada", Some(7)),
            create("chris", None),
            access(AccessCommand::RevokeToken { name: "chris".to_owned() }),
            access(AccessCommand::CreateServerToken { hash: [9; 32], uses: 2, ttl_ms: 5 }),
        ],
    );
    let author = Author { principal: 2, checked: 4 };
    replicas.apply(5, &[Command { author, ..script::open(Some("desk"), None) }]);
    replicas.reopen();
    assert_eq!(
        hash_without_versions(&replicas),
        160_644_546_737_424_551_409_852_441_215_399_250_530,
        "the rows have changed"
    );
}

/// Entries come from other servers, not from users. An invalid one means damage or a bug, so the
/// machine must stop.
#[test]
fn an_entry_that_does_not_decode_stops_the_machine() {
    let error = Replicas::new(registry()).apply_entry(&[9, 9]).unwrap_err();
    assert!(error.to_string().contains("a committed log entry cannot be read"), "{error}");
}

/// Another build can send commands that this build does not know. The caller can detect them before
/// they are logged. Once they are logged, the machine may skip only those that are newer than the
/// finalized versions. Skipping others would make the replicas differ.
#[test]
fn an_unknown_command_stops_the_machine_unless_all_builds_skip_it() {
    let bodies: [(&str, &[u8], bool); 9] = [
        ("nothing", &[1, 0], true),
        ("tally", &[1, 99], true),
        (SESSION_SERVICE, &[1, 99], true),
        (SYSTEM_SERVICE, &[1, 99], true),
        (ACCESS_SERVICE, &[1, 99], true),
        // A malformed variant, an unknown version, an empty body, and an additional field.
        ("tally", &[1, 255], false),
        ("tally", &[0, 0], false),
        ("tally", &[], false),
        ("tally", &[1, 0, 5, 255], false),
    ];
    for (service, body, is_newer) in bodies {
        let command = Command::sessionless(service, body.to_vec());
        assert!(!supports(&registry(), service, body), "{command:?}");
        let entry = encode_entry(1, &[command]);
        let stopped = Err(ApplyError::Unsupported(service.to_owned()));
        assert_eq!(Replicas::with_versions(registry(), &Versions::default()).apply_entry(&entry), stopped);
        let applied = Replicas::new(registry()).apply_entry(&entry);
        if is_newer {
            assert!(matches!(applied.unwrap()[0].result, DeltaResult::Unsupported(_)), "{service}");
        } else {
            assert_eq!(applied, stopped);
        }
    }
    for command in [script::open(None, None), Command::sessionless("tally", vec![1, 0, 5])] {
        assert!(supports(&registry(), &command.service, &command.body), "{command:?}");
    }
}

/// Two clusters use different session numbers, and a restart does not change that.
#[test]
fn ids_begin_after_the_base_which_can_only_be_set_once() {
    let set = |base| system(SystemCommand::SetIdBase { base });
    let session = |outcome: &Outcome| match &outcome.result {
        DeltaResult::Reply(reply) => codec::decode::<SessionReply>(reply).unwrap().session,
        other => panic!("{other:?}"),
    };
    let (first, second) = (id_base(17), id_base(18));
    let mut replicas = Replicas::new(registry());
    let outcomes = replicas.apply(0, &[set(first), script::open(None, None)]);
    assert_eq!(session(&outcomes[1]), first + 1);
    replicas.reopen();
    let outcomes = replicas.apply(0, &[set(second), script::open(None, None)]);
    assert!(matches!(&outcomes[0].result, DeltaResult::Refused(refusal) if refusal.code == "id_base_is_set"));
    assert_eq!(session(&outcomes[1]), first + 2);
    // Clusters of earlier versions have no base.
    assert_eq!(session(&Replicas::new(registry()).apply(0, &[script::open(None, None)])[0]), 1);
    for random in [0, 1, 9_000_000 - 1, 9_000_000, u64::MAX] {
        let base = id_base(random);
        assert_eq!((base % 1_000_000, base.to_string().len()), (0, 13), "{base}");
    }
    assert_ne!(first, second);
}
