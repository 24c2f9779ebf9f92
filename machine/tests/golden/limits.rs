//! The limits of cluster version 3: on the state, on sessions, and on the life of join tokens.

use quorate_machine::absences::Absence;
use quorate_machine::access::{AccessCommand, Authority};
use quorate_machine::delta::{ACCESS_SERVICE, Author, Command, DeltaResult, SYSTEM_SERVICE, encode_entry};
use quorate_machine::detectors::{Addresses, Update};
use quorate_machine::versions::{FIRST_RELEASE, VERSION_6, Versions};
use quorate_machine::{
    MAX_SESSIONS, Machine, RESERVED_SESSIONS, Reader, Registry, Succession, SystemCommand,
};
use quorate_service::tables::{MemRows, Rows as _};
use quorate_service::{Context, QueryContext, Refusal, Service, Table, Tables, View, codec};
use quorate_testing::Replicas;
use serde::{Deserialize, Serialize};

use super::script::{open, open_shared};
use super::{access, system};

/// Stores texts by number, and publishes each of them twice.
struct Shelf;

const TEXTS: Table<u64, String> = Table::new("texts");
/// The size of a row besides its text, if that is shorter than 251 bytes.
const ROW: u64 = 22;

#[derive(Serialize, Deserialize)]
enum Change {
    Put { key: u64, bytes: usize },
    Force { key: u64, bytes: usize },
    Remove { key: u64 },
}

impl Service for Shelf {
    const NAME: &'static str = "shelf";
    type Command = Change;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&self, tables: &mut Tables, context: &mut Context, change: Change) -> Result<(), Refusal> {
        match change {
            Change::Put { key, bytes } | Change::Force { key, bytes } => {
                tables.put(&TEXTS, &key, &"x".repeat(bytes));
                (0..2).for_each(|_| context.emit("put", &"x".repeat(bytes)));
            }
            Change::Remove { key } => tables.remove(&TEXTS, &key),
        }
        Ok(())
    }

    fn query(&self, _: &View, _: &QueryContext, (): ()) -> Result<(), Refusal> {
        Ok(())
    }

    fn runs_when_full(&self, change: &Change) -> bool {
        matches!(change, Change::Force { .. })
    }
}

fn registry() -> Registry {
    Registry::new().with(Shelf)
}

/// The versions of release 0.2.0.
fn first_release() -> Versions {
    let mut versions = Versions { cluster: FIRST_RELEASE, ..registry().versions().clone() };
    versions.services.entry(ACCESS_SERVICE.to_owned()).and_modify(|access| access.commands = 9);
    versions.services.entry(SYSTEM_SERVICE.to_owned()).and_modify(|system| system.commands = 9);
    versions
}

fn shelf(change: Change) -> Command {
    Command::sessionless(Shelf::NAME, codec::encode(&change))
}

fn put(key: u64, bytes: usize) -> Command {
    shelf(Change::Put { key, bytes })
}

fn set(name: &str, value: &str) -> Command {
    system(SystemCommand::Set { name: name.to_owned(), value: value.to_owned() })
}

fn finalize() -> Command {
    system(SystemCommand::Finalize(registry().versions().clone()))
}

fn authority(certificates: &[u8]) -> Command {
    let certificates = certificates.iter().map(|byte| vec![*byte]).collect();
    access(AccessCommand::SetAuthority(Authority { certificates, sealed_key: Vec::new() }))
}

fn token(name: &str, allow: &str, ttl_ms: Option<u64>) -> Command {
    let (hash, allow) = ([name.as_bytes()[0]; 32], vec![allow.parse().expect("a permission")]);
    access(AccessCommand::CreateToken { name: name.to_owned(), hash, allow, ttl_ms })
}

fn revoke(name: &str) -> Command {
    access(AccessCommand::RevokeToken { name: name.to_owned() })
}

/// A secured cluster with the administrators `root` and `ops`, and the writers `web` and `app`.
fn secure() -> Vec<Command> {
    let tokens =
        [("root", "*=admin"), ("ops", "cluster=admin"), ("web", "shelf=write"), ("app", "shelf=write")];
    [authority(&[1])].into_iter().chain(tokens.map(|(name, allow)| token(name, allow, None))).collect()
}

fn by(reader: &Reader<'_>, name: &str, command: Command) -> Command {
    let principal = reader.principal(&[name.as_bytes()[0]; 32]).expect("intact rows").expect("a token").id;
    Command { author: Author { principal, checked: reader.permissions() }, ..command }
}

fn status(result: &DeltaResult) -> u16 {
    match result {
        DeltaResult::Reply(_) => 200,
        DeltaResult::Refused(refusal) => refusal.status,
        _ => 0,
    }
}

fn statuses(replicas: &mut Replicas, commands: &[Command]) -> Vec<u16> {
    replicas.apply(0, commands).iter().map(|outcome| status(&outcome.result)).collect()
}

#[test]
fn a_full_state_refuses_only_growth_and_keeps_nothing_of_it() {
    let mut replicas = Replicas::new(registry());
    replicas.apply(0, &[open(None, None), put(1, 100), put(2, 100), set("max-state-size", "200")]);
    assert_eq!(replicas.ask(|reader| reader.state_size()), Some(2 * (ROW + 100)));
    let from = (replicas.reader().revision(), u32::MAX);
    // The events of the large text fill a block.
    let entry =
        [put(1, 100), put(3, 40_000), put(1, 101), put(2, 90), shelf(Change::Force { key: 4, bytes: 1 })];
    assert_eq!(statuses(&mut replicas, &entry), [200, 507, 507, 200, 200]);
    let (events, _) = replicas.reader().events(from, 100, |_| true).unwrap().unwrap();
    assert_eq!(
        Vec::from_iter(events.iter().map(|(_, event)| event.data.len() - 2)),
        [100, 100, 90, 90, 1, 1]
    );

    let in_session = [Command { session: 1, sequence: 1, ..put(3, 1) }];
    let first = replicas.apply(0, &in_session);
    assert!(
        matches!(&first[0].result, DeltaResult::Refused(refusal) if refusal.detail.contains("(200 bytes)"))
    );
    assert_eq!(
        statuses(&mut replicas, &[shelf(Change::Remove { key: 1 }), put(3, 1), put(5, 100)]),
        [200, 200, 507]
    );
    assert_eq!(replicas.apply(0, &in_session), first, "a retry gets the first outcome");
    assert_eq!(replicas.ask(|reader| reader.state_size()), Some(3 * ROW + 92));
    assert_eq!(statuses(&mut replicas, &[set("max-state-size", "off"), put(5, 100)]), [200, 200]);
    assert_eq!(replicas.ask(|reader| reader.state_size()), None);
    replicas.reopen();
}

#[test]
fn a_large_state_is_counted_in_steps_while_it_changes() {
    let mut replicas = Replicas::new(registry());
    replicas.apply(0, &Vec::from_iter((0..9_000).map(|key| put(key, 0))));
    replicas.apply(0, &[open(None, None), set("max-state-size", "1GiB")]);
    assert!(replicas.reader().state_size().is_some_and(|bytes| bytes < 9_000 * ROW));
    assert_eq!(replicas.reader().next_deadline(), Ok(Some(0)), "a tick is due");
    let remove = |key| shelf(Change::Remove { key });
    replicas.apply(0, &[put(1, 10), put(8_999, 20), remove(2), remove(8_998), put(9_000, 0)]);
    assert_eq!(replicas.ask(|reader| reader.state_size()), Some(8_999 * ROW + 30));
    assert_eq!(replicas.reader().next_deadline(), Ok(None));
    replicas.reopen();
}

#[test]
fn one_token_cannot_take_the_sessions_of_others() {
    // One replica is enough here, and much faster.
    let mut rows = MemRows::default();
    let mut machine = Machine::new(registry(), &rows, 0, 0).unwrap();
    machine.apply(&mut rows, &encode_entry(0, &[vec![finalize()], secure()].concat())).unwrap();
    let mut send = |name: &str, command: Command, count: u64| {
        let entry = vec![by(&machine.reader(&rows), name, command); count as usize];
        let outcomes = machine.apply(&mut rows, &encode_entry(0, &entry)).unwrap();
        outcomes.iter().filter(|outcome| status(&outcome.result) == 200).count() as u64
    };
    send("root", set("principal-share", "1%"), 1);
    assert_eq!(send("web", open(None, None), 1_001), 1_000);
    assert_eq!(send("ops", open(None, None), 1_001), 1_001, "administrators have no share");
    send("root", set("principal-share", "off"), 1);
    assert_eq!(send("app", open(None, None), MAX_SESSIONS - 2_000), MAX_SESSIONS - 2_001);
    assert_eq!(send("root", open(None, None), RESERVED_SESSIONS + 1), RESERVED_SESSIONS);
    send("root", revoke("app"), 1);
    assert_eq!(send("web", open(None, None), 1), 1);
}

#[test]
fn sessions_end_with_their_token_once_version_3_is_finalized() {
    let mut replicas = Replicas::with_versions(registry(), &first_release());
    replicas.apply(0, &[secure(), vec![token("brief", "shelf=write", Some(5))]].concat());
    for (name, count) in [("web", 1_500), ("app", 2), ("brief", 3)] {
        replicas.apply(0, &vec![by(&replicas.reader(), name, open(None, None)); count]);
    }
    let mut after = |time, command| {
        replicas.apply(time, &[command]);
        replicas.ask(|reader| (reader.session_count().unwrap(), reader.next_deadline().unwrap()))
    };
    assert_eq!(after(0, revoke("web")), (1_505, Some(5)), "release 0.2.0 keeps them");
    let version_6 = Versions { cluster: VERSION_6, ..registry().versions().clone() };
    assert_eq!(after(0, system(SystemCommand::Finalize(version_6))), (481, Some(0)));
    assert_eq!(after(0, finalize()), (481, Some(0)), "from version 7, only a tick continues");
    assert_eq!(after(0, system(SystemCommand::Tick)), (5, Some(5)));
    assert_eq!(after(0, access(AccessCommand::RotateToken { name: "app".to_owned(), hash: [9; 32] })).0, 5);
    assert_eq!(after(5, system(SystemCommand::Tick)).0, 2);
    assert_eq!(after(5, revoke("app")), (0, None));
    replicas.reopen();
}

#[test]
fn a_join_token_ends_with_its_creator_and_with_the_authority() {
    let create =
        |secret| access(AccessCommand::CreateServerToken { hash: [secret; 32], uses: 1, ttl_ms: 10 });
    let rotate = access(AccessCommand::RotateToken { name: "ops".to_owned(), hash: [9; 32] });
    // The tokens 1 to 3 are of ops, root and brief. The creator of 4 is not recorded.
    let cases: [(u64, Vec<Command>, &[u8]); 8] = [
        (0, vec![access(AccessCommand::RevokeServerToken { hash: [2; 32] })], &[1, 3, 4]),
        (0, vec![revoke("ops")], &[2, 3]),
        (0, vec![rotate], &[2, 3]),
        (0, vec![revoke("web")], &[1, 2, 3, 4]),
        (5, vec![system(SystemCommand::Tick)], &[1, 2]),
        (10, vec![system(SystemCommand::Tick)], &[]),
        (0, vec![authority(&[2, 1])], &[1, 2, 3, 4]),
        (0, vec![authority(&[2, 1]), authority(&[2])], &[]),
    ];
    for (time, commands, left) in cases {
        for versions in [first_release(), registry().versions().clone()] {
            let mut replicas = Replicas::with_versions(registry(), &versions);
            replicas.apply(0, &[secure(), vec![token("brief", "*=admin", Some(5)), create(4)]].concat());
            for (name, secret) in [("ops", 1), ("root", 2), ("brief", 3)] {
                replicas.apply(0, &[by(&replicas.reader(), name, create(secret))]);
            }
            replicas.apply(time, &commands);
            let is_old = versions.cluster == FIRST_RELEASE && time < 10;
            let tokens = replicas.ask(|reader| reader.join_tokens()).unwrap();
            let secrets = Vec::from_iter(tokens.iter().map(|token| token.hash[0]));
            assert_eq!(secrets, if is_old { &[1, 2, 3, 4] } else { left }, "{commands:?}");
            assert!(!is_old || tokens.iter().all(|token| token.creator.is_none()));
            replicas.reopen();
        }
    }
}

#[test]
fn the_addresses_of_detectors_need_version_3_and_end_with_their_cluster() {
    let addresses = Addresses { lfd: "l".to_owned(), gfd: "g".to_owned(), rm: "r".to_owned() };
    let publish = system(SystemCommand::SetDetectors(Update { node_id: 1, addresses, removed: Vec::new() }));
    let mut rows = MemRows::default();
    let mut machine = Machine::new(registry(), &rows, 0, 0).unwrap();
    for (first, count) in [(system(SystemCommand::Finalize(first_release())), 0), (finalize(), 1)] {
        machine.apply(&mut rows, &encode_entry(0, &[first, publish.clone()])).unwrap();
        assert_eq!(machine.reader(&rows).detectors().unwrap().len(), count);
    }
    machine.succeed(&mut rows, Succession::default(), 0).unwrap();
    assert!(machine.reader(&rows).detectors().unwrap().is_empty());
}

#[test]
fn absences_and_remove_after_wait_for_finalize_and_absences_end_with_their_cluster() {
    let absence = Some(Absence { url: String::new(), since: 0, uptime: 0 });
    let record = system(SystemCommand::SetAbsence { name: "S3".to_owned(), absence });
    let never = system(SystemCommand::Set { name: "remove-after".to_owned(), value: "never".to_owned() });
    let mut rows = MemRows::default();
    let mut machine = Machine::new(registry(), &rows, 0, 0).unwrap();
    for (first, is_old) in [(system(SystemCommand::Finalize(first_release())), true), (finalize(), false)] {
        machine.apply(&mut rows, &encode_entry(0, &[first, record.clone(), never.clone()])).unwrap();
        assert_eq!(machine.reader(&rows).absences().unwrap().is_empty(), is_old);
        assert_eq!(machine.reader(&rows).settings().unwrap().remove_after().is_some(), is_old);
    }
    machine.succeed(&mut rows, Succession::default(), 0).unwrap();
    assert!(machine.reader(&rows).absences().unwrap().is_empty());
}

#[test]
fn the_hash_of_the_data_ignores_sessions_and_checkpoints() {
    let hashes = |session: &str, bytes| {
        let mut replicas = Replicas::with_versions(registry(), &Versions::default());
        let checkpoint = system(SystemCommand::Checkpoint);
        replicas.apply(0, &[open(Some(session), None), put(1, bytes)]);
        replicas.apply(0, &[checkpoint.clone(), checkpoint]);
        (replicas.rows().hash(), replicas.reader().data_hash().unwrap())
    };
    let [first, other_session, other_data] = [hashes("a", 1), hashes("b", 1), hashes("a", 2)];
    assert!(first.0 != other_session.0 && first.1 == other_session.1 && first.1 != other_data.1);
}

#[test]
fn old_secrets_end_or_stay_with_their_tokens_in_a_restore() {
    let rotate = |name: &str, secret| {
        access(AccessCommand::RotateWithGrace { name: name.to_owned(), hash: [secret; 32], grace_ms: 10 })
    };
    for keep_tokens in [false, true] {
        let mut rows = MemRows::default();
        let mut machine = Machine::new(registry(), &rows, 0, 0).unwrap();
        // One new hash sorts before the old one, and one after it.
        let commands = [vec![finalize()], secure(), vec![rotate("web", 0), rotate("app", 255)]].concat();
        machine.apply(&mut rows, &encode_entry(0, &commands)).unwrap();
        machine.succeed(&mut rows, Succession { keep_tokens, ..Succession::default() }, 0).unwrap();
        for secret in [0, b'a', b'w', 255] {
            assert_eq!(machine.reader(&rows).principal(&[secret; 32]).unwrap().is_some(), keep_tokens);
        }
    }
}

#[test]
fn a_shared_session_serves_only_tokens_that_have_opened_it_and_still_expires() {
    let mut replicas = Replicas::new(registry());
    replicas.apply(0, &secure());
    let mut send = |name, command| {
        let command = by(&replicas.reader(), name, command);
        replicas.apply(0, &[command]).remove(0)
    };
    let request = Command { session: 1, sequence: 1, ..put(1, 1) };
    // The session is from before the upgrade.
    send("web", open(Some("C1"), None));
    let first = send("web", request.clone());
    send("web", open_shared("C1"));
    send("root", revoke("web"));
    send("app", open(Some("C1"), None));
    assert_eq!(send("app", request.clone()).result, DeltaResult::SessionExpired);
    send("app", open_shared("C1"));
    assert_eq!(send("app", request), first);

    replicas.apply(3_600_000, &[system(SystemCommand::Tick)]);
    let rows = replicas.rows().iter().filter(|(key, _)| key.starts_with(b"session\0"));
    assert_eq!(rows.count(), 1, "only the counts are left");
}

#[test]
fn an_administrator_can_log_in_at_the_limit_of_tokens() {
    let mut replicas = Replicas::new(registry());
    replicas.apply(0, &secure());
    let numbered = |number: u16| {
        let mut hash = [0; 32];
        hash[..2].copy_from_slice(&number.to_le_bytes());
        let allow = vec!["shelf=read".parse().expect("a permission")];
        access(AccessCommand::CreateToken { name: format!("t{number}"), hash, allow, ttl_ms: None })
    };
    for some in Vec::from_iter((4..10_000).map(numbered)).chunks(2_000) {
        replicas.apply(0, some);
    }
    assert_eq!(statuses(&mut replicas, &[numbered(10_000), token("login", "*=admin", None)]), [429, 200]);
}
