//! Pins the bytes that a server writes to its directory. Later builds must read these files and
//! write the same bytes.
//!
//! `disk/` has one golden file for each kind of file. `disk/snapshot` shows the position of the
//! last flush and the rows of every table. sled stores the same keys and values; its own files are
//! not pinned ([`super::directory`] opens them). `disk/built-in` shows the commands, replies and
//! rows for tokens, backups, upgrades and restores, `disk/coordination` those for locks, keys and limits,
//! and `disk/keyspace` those for the keys of Redis.
//!
//! After an intended change of the format, run
//! `UPDATE_GOLDENFILES=1 scripts/test.sh linked::disk` and review the diff.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use openraft::storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _};
use openraft::type_config::TypeConfigExt as _;
use quorate::services::registry;
use quorate_machine::absences::Absence;
use quorate_machine::access::{AccessCommand, Authority};
use quorate_machine::archive::{Advance, End};
use quorate_machine::backups::{Record, Run};
use quorate_machine::bounds::{Bounds, Room};
use quorate_machine::delta::{
    ACCESS_SERVICE, Author, Command, DeltaResult, Header, SESSION_SERVICE, SYSTEM_SERVICE, encode_entry,
    encode_entry_with, encode_entry_with_uptime, encode_marked_entry,
};
use quorate_machine::detectors::{Addresses, Update};
use quorate_machine::provenance::{self, Fork, Replaced};
use quorate_machine::versions::{
    ServiceVersion, VERSION_3, VERSION_4, VERSION_5, VERSION_6, VERSION_7, Versions,
};
use quorate_machine::{Machine, SessionCommand, Succession, SystemCommand, envelope};
use quorate_service::codec;
use quorate_service::tables::MemRows;
use quorate_services::chat;
use quorate_storage::fence::Fence;
use quorate_storage::identity::Identity;
use quorate_storage::log::LogOptions;
use quorate_storage::offline::OldCluster;
use quorate_storage::raft_types::{Deltas, Entry, NodeInfo, Payload, TypeConfig, Vote, log_id};
use quorate_storage::state_machine::StateMachine;
use quorate_storage::{FORMAT_VERSION, node_disk};
use quorate_testing::Replicas;
use regex::Regex;

/// Commands, each with the number of times that it is applied. Together they fill the tables of the
/// services of release 0.2.0. Each one gets a log entry of its own. The first has revision 2, and the
/// ids of members and tokens are revisions.
const COMMANDS: &str = r#"
1 counter/add {"name":"hits","amount":5}
1 register/set {"name":"greeting","text":"hello"}
1 exchange/add_stock {"name":"A","price":1250,"quantity":90}
1 exchange/order {"stock":"A","side":"buy","quantity":2,"client":"ada"}
1 chat/login {"name":"ada","device":"phone","create":true}
1 chat/say {"to":null,"text":"hi"}
1 jobs/submit {"queue":"open","payload":"without a key"}
1 jobs/submit {"queue":"open","payload":"with a key","key":"k"}
1 jobs/submit {"queue":"open","payload":"behind it","key":"k"}
1 jobs/submit {"queue":"open","payload":"later","delay_ms":3600000}
1 jobs/submit {"queue":"ended","payload":"to be done"}
1 jobs/join {"queue":"ended","worker":"W1","lease_ms":600000}
1 jobs/claim {"member":13}
1 jobs/complete {"id":5,"token":14,"result":"done"}
1 jobs/submit {"queue":"ended","payload":"to fail","attempts":1}
1 jobs/claim {"member":13}
1 jobs/fail {"id":6,"token":17,"error":"it failed"}
3 jobs/submit {"queue":"purged","payload":"to be forgotten"}
1 jobs/cancel {"id":7}
1 jobs/cancel {"id":8}
1 jobs/cancel {"id":9}
1 jobs/purge {"queue":"purged"}
32 exchange/order {"stock":"A","side":"buy","quantity":1,"client":"ada"}
1 redis/enable {}
"#;

/// Like [`COMMANDS`], for the services of cluster version 3. The first has revision 1, and the ids of
/// leases are revisions. The release has more readers to serve than one command may.
const COORDINATION: &str = r#"
1 locks/create_lease {"ttl_ms":600000}
1 locks/acquire {"name":"x","lease":1,"value":"v"}
1 locks/renew_lease {"lease":1}
1 locks/create_lease {"ttl_ms":1000}
1 keys/set {"register":"leased","value":"text","lease":1}
1 keys/set {"counter":"brief","value":1,"ttl_ms":1000}
1 limits/take {"name":"api","rate":1,"per_ms":1000}
130 locks/acquire {"name":"x","permits":4096,"ttl_ms":600000,"wait_ms":600000}
1 locks/release {"name":"x","token":1}
1 locks/cancel {"name":"y","lease":1,"request":2}
1 locks/force_release {"name":"y"}
1 locks/revoke_lease {"lease":1}
"#;

/// Like [`COORDINATION`], for what cluster version 4 adds to jobs.
const QUEUES: &str = r#"
1 queues/submit {"queue":"q","payload":"p","key":"k","priority":1,"attempts":2,"backoff_ms":3,"unique":"u","unique_for_ms":4}
1 queues/submit {"queue":"q","payload":"p","unique":"v"}
1 jobs/join {"queue":"q","worker":"W1","lease_ms":600000}
1 jobs/claim {"member":3}
1 queues/pause {"queue":"q"}
1 queues/resume {"queue":"q"}
"#;

/// Like [`COORDINATION`], for what cluster version 5 adds to jobs.
const WORK: &str = r#"
1 queues/enqueue {"queue":"q","payload":"p","max_backoff_ms":9,"unique":"u","unique_while_pending":true}
1 jobs/join {"queue":"q","worker":"W1","lease_ms":600000}
1 queues/take {"queue":"q","member":2,"count":7}
1 queues/renew {"queue":"q","member":2,"after":3,"running":[3,4],"progress":[{"token":3,"text":"t"}]}
1 queues/postpone {"queue":"q","id":1,"token":3,"delay_ms":0,"progress":"p"}
1 queues/take {"queue":"q","member":2,"after":3,"count":7}
1 queues/fail {"queue":"q","id":1,"token":6,"error":"e","traceback":"t","last":true,"progress":"p"}
1 schedules/add {"name":"s","timing":{"cron":"0 3 * * *","tz":"UTC"},"job":{"queue":"q","payload":"p"}}
1 schedules/fire {"name":"s","revision":8,"slot_ms":null,"next_ms":10000}
1 schedules/fire {"name":"s","revision":8,"slot_ms":10000,"next_ms":11000}
1 schedules/suspend {"name":"s","revision":8,"error":"e"}
1 schedules/resume {"name":"s"}
1 schedules/pause {"name":"s","queue":"q"}
1 schedules/remove {"name":"s"}
2 queues/enqueue {"queue":"lost","payload":"p","attempts":2}
"#;

/// Like [`COORDINATION`], for the keys of Redis. The crate `quorate-redis` pins the bytes of all calls.
const KEYSPACE: &str = r#"
1 keys/set {"register":"binary","value":{"base64":"AP8="},"ttl_ms":600000}
1 keyspace/call {"database":1,"action":{"write":{"increase":{"key":"grün","by":5}}}}
1 keyspace/multi {"conditions":[CONDITION"never"}],"calls":[{"database":0,"action":{"read":"time"}}]}
1 keyspace/multi {"conditions":[CONDITION{"at":1}},CONDITION{"after":{"millis":2,"since":3}}},CONDITION{"dated":4}}],"calls":[]}
1 keyspace/script {"request":[1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16],"conditions":[],"reply":{"integer":1},"effects":[EFFECTS]}
1 keyspace/flush {"database":2,"all":true,"after":"k"}
1 keyspace/pipeline {"calls":[{"database":1,"action":{"write":{"increase":{"key":"grün","by":5}}}}]}
"#;
/// The beginning of a condition in [`KEYSPACE`].
const CONDITION: &str = r#"{"database":1,"key":"k","digest":null,"ends":"#;
const EFFECTS: &str = r#"{"flush":3},{"remove":{"database":1,"key":"k"}},{"put":{"database":0,"key":"dated","value":"7","expiry":{"at":600000}}}"#;

/// The session of all commands.
const SESSION: u64 = 1;

fn info() -> NodeInfo {
    let (url, peer) = ("http://127.0.0.1:8001".to_owned(), "127.0.0.1:9001".to_owned());
    NodeInfo { name: "S1".to_owned(), url, peer, witness: false }
}

fn identity() -> Identity {
    Identity {
        cluster_id: "0123456789abcdef0123456789abcdef".to_owned(),
        node_id: 1,
        name: "S1".to_owned(),
        format_version: FORMAT_VERSION,
        seeds: vec!["127.0.0.1:9002".to_owned()],
        services: registry().names(),
    }
}

fn system(command: SystemCommand) -> Command {
    Command::sessionless(SYSTEM_SERVICE, codec::encode(&command))
}

fn access(command: AccessCommand) -> Command {
    Command::sessionless(ACCESS_SERVICE, codec::encode(&command))
}

fn set(name: &str, value: &str) -> Command {
    system(SystemCommand::Set { name: name.to_owned(), value: value.to_owned() })
}

/// Finalizes a cluster version. Each service is given with the number of its commands.
fn finalize(cluster: u32, services: &[(&str, u32)]) -> Command {
    let version = |&(name, commands): &(&str, _)| (name.to_owned(), ServiceVersion { version: 1, commands });
    system(SystemCommand::Finalize(Versions { cluster, services: services.iter().map(version).collect() }))
}

/// The commands of a line `COUNT SERVICE/COMMAND JSON`.
fn parse(line: &str) -> Vec<Command> {
    let [count, path, json] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
    let (service, command) = path.split_once('/').expect("SERVICE/COMMAND");
    let registry = registry();
    let service = registry.resolve(service).expect("a service");
    let body = service.command_from_json(command, json.as_bytes()).expect("a command");
    vec![Command::sessionless(service.name(), body); count.parse().expect("a number")]
}

fn commands() -> Vec<Command> {
    let open = SessionCommand::Open { name: Some("ada".to_owned()), ttl_ms: Some(600_000) };
    let mut commands = vec![Command::sessionless(SESSION_SERVICE, codec::encode(&open))];
    for command in COMMANDS.lines().skip(1).flat_map(parse) {
        commands.push(Command { session: SESSION, sequence: commands.len() as u64, ..command });
    }
    commands.extend([
        system(SystemCommand::AllocateNodeId { name: "S2".to_owned() }),
        set("target-size", "5"),
        system(SystemCommand::Checkpoint),
        system(SystemCommand::SetIdBase { base: 1_000_000 }),
    ]);
    commands
}

/// The commands of a secured cluster that writes a backup and is upgraded. The first command has
/// revision 1.
fn built_in_commands() -> Vec<Command> {
    let token = |name: &str, hash: u8, allow: &str, ttl_ms| {
        let allow = vec![allow.parse().expect("a permission")];
        access(AccessCommand::CreateToken { name: name.to_owned(), hash: [hash; 32], allow, ttl_ms })
    };
    let open = SessionCommand::Open { name: Some("ada".to_owned()), ttl_ms: Some(600_000) };
    let admin = Author { principal: 2, checked: 1 };
    let to = "/backups".to_owned();
    let services = [(SYSTEM_SERVICE.to_owned(), ServiceVersion { version: 1, commands: 9 })].into();
    let versions = Versions { cluster: 2, services };
    vec![
        access(AccessCommand::SetAuthority(Authority { certificates: vec![vec![1]], sealed_key: vec![2] })),
        token("admin", b'a', "*=admin", None),
        Command { author: admin, ..Command::sessionless(SESSION_SERVICE, codec::encode(&open)) },
        token("web", b'b', "counter:hits/*=write", Some(600_000)),
        token("old", b'c', "*=read", None),
        access(AccessCommand::RotateToken { name: "web".to_owned(), hash: [b'd'; 32] }),
        access(AccessCommand::RevokeToken { name: "old".to_owned() }),
        access(AccessCommand::CreateServerToken { hash: [b'e'; 32], uses: 3, ttl_ms: 600_000 }),
        access(AccessCommand::UseServerToken { hash: [b'e'; 32] }),
        access(AccessCommand::AdmitServer { hash: [b'e'; 32], request: [b'f'; 32], node_id: 2 }),
        access(AccessCommand::Joined { node_id: 2, name: "S2".to_owned() }),
        access(AccessCommand::Note { act: "promote".to_owned(), subject: "S2".to_owned() }),
        system(SystemCommand::BeginBackup(Run {
            number: 1,
            holder: 2,
            begun: 3,
            to: to.clone(),
            is_done: false,
        })),
        system(SystemCommand::EndBackup(Record { run: Some(1), time: 4, revision: 5, bytes: 6, to })),
        system(SystemCommand::Init { base: 1_000_000, versions: versions.clone() }),
        system(SystemCommand::Finalize(versions)),
    ]
}

/// Creates the directory of a server that applied one entry for each batch, wrote a snapshot, and
/// was fenced.
async fn write(dir: &Path, batches: Vec<Vec<Command>>) {
    node_disk::create(dir, &identity(), Some(info().into())).await.expect("a directory");
    let disk = node_disk::open(dir, registry(), &LogOptions::default()).expect("the directory can be opened");
    let (mut log, mut machine) = (disk.log.clone(), StateMachine::new(disk.state.clone()));
    log.save_vote(&Vote::new_committed(1, 1)).await.expect("a vote");
    let entry = |(index, batch): (u64, Vec<Command>)| {
        let payload = Payload::Normal(Deltas(encode_entry(index * 1_000, &batch)));
        Entry { log_id: log_id(1, index), payload }
    };
    let entries: Vec<Entry> = (1..).zip(batches).map(entry).collect();
    let (done, flushed) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::<TypeConfig>::signal(done)).await.expect("an append");
    flushed.await.expect("a result").expect("the entries are on disk");
    let (first, last) = disk.log.range().expect("a log");
    let entries = disk.log.read(first, last + 1).expect("its entries").into_iter();
    let applied = machine.apply(futures_util::stream::iter(entries.map(|entry| Ok((entry, None))))).await;
    applied.expect("the entries can be applied");
    disk.state.snapshot_file().await.expect("a snapshot");
    let cause = "it lost an entry".to_owned();
    let fence = Fence { node_id: 1, cause, peers: vec!["127.0.0.1:9002".to_owned()], ..Fence::default() };
    fence.write(dir).expect("the fence can be written");
}

#[tokio::test]
async fn the_bytes_on_disk_never_change() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    write(dir, commands().into_iter().map(|command| vec![command]).collect()).await;
    check("names", &names(dir));
    check("identity.json", &text(&dir.join("identity.json")));
    check("fenced.json", &text(&dir.join("fenced.json")));
    check("log-mark", &escaped(&fs::read(dir.join("log-mark")).expect("the log's mark")));
    check("log", &escaped(&without_random(only_file(&dir.join("log"), "wal"))));
    check("snapshot", &rows(&only_file(&dir.join("snapshots"), "snapshot")));
}

/// The table `evicted` only gets a row when there are more events than the cluster keeps.
#[tokio::test]
async fn the_bytes_of_an_eviction_never_change() {
    let dir = tempfile::tempdir().expect("a directory");
    let add = &commands()[1];
    let add = Command { session: 0, sequence: 0, ..add.clone() };
    write(dir.path(), vec![vec![add; 1_000]; 17]).await;
    let rows = rows(&only_file(&dir.path().join("snapshots"), "snapshot"));
    let evicted = rows.lines().filter(|row| row.starts_with(r"event\x00evicted\x00"));
    check("evicted", &evicted.map(|row| format!("{row}\n")).collect::<String>());
}

#[test]
fn the_bytes_of_built_in_services_never_change() {
    check("built-in", &applied_and_restored(built_in_commands()));
}

#[test]
fn the_bytes_of_cluster_version_3_never_change() {
    let join = |hash| {
        let create = AccessCommand::CreateServerToken { hash: [hash; 32], uses: 3, ttl_ms: 600_000 };
        Command { author: Author { principal: 2, checked: 1 }, ..access(create) }
    };
    let mut all = built_in_commands()[..2].to_vec();
    all.extend([
        finalize(3, &[(ACCESS_SERVICE, 10), ("counter", 5), (SYSTEM_SERVICE, 9)]),
        join(b'e'),
        join(b'f'),
        access(AccessCommand::RevokeServerToken { hash: [b'f'; 32] }),
        set("max-state-size", "1GiB"),
        set("principal-share", "25%"),
        Command { session: 0, sequence: 0, ..commands()[1].clone() },
    ]);
    check("version-3", &applied_and_restored(all));
}

#[test]
fn the_bytes_of_the_detectors_addresses_never_change() {
    let set = |node_id, removed: &[u64]| {
        let [lfd, gfd, rm] = ["l", "g", "r"].map(|host| format!("https://{host}:{node_id}"));
        let addresses = Addresses { lfd, gfd, rm };
        system(SystemCommand::SetDetectors(Update { node_id, addresses, removed: removed.to_vec() }))
    };
    let finalize = finalize(3, &[(SYSTEM_SERVICE, 10)]);
    check("detectors", &applied_and_restored(vec![finalize, set(1, &[]), set(2, &[]), set(3, &[1])]));
}

#[test]
fn the_bytes_of_absences_never_change() {
    let set = |name: &str, uptime: Option<u64>| {
        let absence = uptime.map(|uptime| Absence { url: format!("https://{name}"), since: 7, uptime });
        system(SystemCommand::SetAbsence { name: name.to_owned(), absence })
    };
    let finalize = finalize(4, &[(SYSTEM_SERVICE, 11)]);
    let commands = vec![finalize, set("a", Some(1)), set("b", Some(2)), set("a", None)];
    check("absences", &applied_and_restored(commands));
}

#[test]
fn the_bytes_of_the_end_of_an_archive_never_change() {
    let advance = Advance { from: None, to: End { index: 1, revision: 2, time: 3 }, skips: true };
    let commands = vec![finalize(4, &[(SYSTEM_SERVICE, 12)]), system(SystemCommand::Archive(advance))];
    check("archive", &applied_and_restored(commands));
}

#[test]
fn the_bytes_of_a_writers_term_never_change() {
    let term = system(SystemCommand::BeginWriterTerm { token: 7 });
    check("tenure", &applied_and_restored(vec![finalize(6, &[(SYSTEM_SERVICE, 14)]), term]));
}

#[test]
fn the_bytes_of_final_removals_never_change() {
    let remove = |name: &str, up_to| system(SystemCommand::RemoveForGood { name: name.to_owned(), up_to });
    let finalize = finalize(7, &[(SYSTEM_SERVICE, 15)]);
    let commands = vec![finalize, remove("a", Some(3)), remove("a", Some(2)), remove("b", None)];
    check("removals", &applied_and_restored(commands));
}

#[test]
fn the_bytes_of_a_slew_never_change() {
    let slew = SystemCommand::Slew(quorate_machine::Slew { since: 1, until: 2 });
    check("slew", &applied_and_restored(vec![finalize(5, &[(SYSTEM_SERVICE, 13)]), system(slew)]));
}

#[test]
fn the_bytes_of_a_fork_never_change() {
    let fork = Fork {
        role: provenance::Role::Unconfirmed,
        original: "original".to_owned(),
        original_end: 2,
        first_revision: 3_000_000_000,
        at: Some("revision 1".to_owned()),
        locations: vec!["/backups".to_owned()],
        ended_tokens: vec!["ada".to_owned()],
    };
    check("fork", &applied_and_forked(Vec::new(), Some(&fork)));
}

/// Events only get stamps while there are many.
#[test]
fn the_bytes_of_stamps_never_change() {
    let mut replicas = Replicas::new(registry());
    let adds = parse(r#"1000 counter/add {"name":"hits","amount":1}"#);
    (1..=18).for_each(|second| drop(replicas.apply(second * 1_000, &adds)));
    let stamps = replicas.rows().iter().filter(|(key, _)| key.starts_with(b"event\0stamps\0"));
    check("stamps", &String::from_iter(stamps.map(|(key, value)| row(key, value))));
}

#[test]
fn the_bytes_of_a_takeover_in_the_chat_never_change() {
    let finalize = finalize(3, &[(SESSION_SERVICE, 1), ("chat", 1)]);
    let open = SessionCommand::Open { name: None, ttl_ms: Some(600_000) };
    let open = Command::sessionless(SESSION_SERVICE, codec::encode(&open));
    let login = |session, device: &str| {
        let login = chat::Command::Login { name: "ada".to_owned(), device: device.to_owned(), create: true };
        Command { session, sequence: 1, ..Command::sessionless("chat", codec::encode(&login)) }
    };
    let commands = vec![open.clone(), open, finalize, login(1, "phone"), login(2, "phone!")];
    check("takeover", &applied_and_restored(commands));
}

#[test]
fn the_bytes_of_the_keyspace_never_change() {
    let lines = KEYSPACE.replace("CONDITION", CONDITION).replace("EFFECTS", EFFECTS);
    check("keyspace", &applied_with_new_tables(VERSION_4, lines.lines().skip(1).map(parse)));
}

#[test]
fn the_bytes_of_locks_keys_and_limits_never_change() {
    let open = SessionCommand::Open { name: None, ttl_ms: None };
    let last = [Command::sessionless(SESSION_SERVICE, codec::encode(&open)), system(SystemCommand::Tick)];
    let entries = COORDINATION.lines().skip(1).map(parse).chain(last.map(|command| vec![command]));
    check("coordination", &applied_with_new_tables(VERSION_3, entries));
}

#[test]
fn the_bytes_of_unique_jobs_and_pauses_never_change() {
    check("queues", &applied_with_new_tables(VERSION_4, QUEUES.lines().skip(1).map(parse)));
}

#[test]
fn the_bytes_of_workers_schedules_and_idempotency_keys_never_change() {
    let keyed = envelope::idempotent(&parse(r#"1 counter/add {"amount":1}"#), &[], "k");
    // Two workers are lost with the last two jobs.
    let losses = [17, 20].into_iter().flat_map(|member| {
        let join = format!(r#"1 jobs/join {{"queue":"lost","worker":"W{member}","lease_ms":1000}}"#);
        let take = format!(r#"1 queues/take {{"queue":"lost","member":{member},"count":2}}"#);
        [[parse(&join), parse(&take)].concat(), vec![system(SystemCommand::Tick)]]
    });
    let entries = WORK.lines().skip(1).map(parse).chain(losses).chain([vec![keyed]]);
    check("work", &applied_with_new_tables(VERSION_5, entries));
}

#[test]
fn the_bytes_of_cancelled_unique_jobs_and_conditional_changes_never_change() {
    let lines = [
        r#"1 queues/submit {"payload":"x","unique":"u"}"#,
        r#"1 queues/cancel {"id":1,"state":"ready","token":0}"#,
        r#"1 queues/submit {"payload":"x","unique":"v"}"#,
        r#"1 jobs/cancel {"id":2}"#,
        r#"1 queues/retry {"id":2,"state":"cancelled"}"#,
        r#"1 schedules/add {"name":"s","timing":{"every_ms":1000},"job":{"payload":"y"}}"#,
        r#"1 schedules/change {"name":"s","action":"pause","revision":6,"paused":false}"#,
        r#"1 queues/submit {"payload":"x","unique":"u"}"#,
    ];
    check("cancelled", &applied_with_new_tables(VERSION_7, lines.into_iter().map(parse)));
}

#[test]
fn the_bytes_of_revisions_never_change() {
    let lines = [
        r#"1 kv/set {"key":"k","value":"x","ttl_ms":60000,"if_revision":0}"#,
        r#"1 kv/set {"key":"k","value":7,"keep_ttl":true}"#,
        r#"1 kv/get {"key":"k"}"#,
        r#"1 keys/transaction {"if":[{"mod_revision":{"key":"k","value":2}}],"then":[{"add":{"key":"k","amount":1}}]}"#,
        r#"1 kv/delete {"key":"k","if_value":"8"}"#,
    ];
    let mut replicas = Replicas::new(registry());
    replicas.outage(100);
    replicas.apply(1_000, &[system(SystemCommand::Tick)]);
    let clock = replicas.rows().iter().filter(|(key, _)| key.starts_with(b"system\0key_clock"));
    let clock = String::from_iter(clock.map(|(key, value)| row(key, value)));
    check("revisions", &(applied_with_new_tables(VERSION_7, lines.into_iter().map(parse)) + &clock));
}

#[test]
fn the_bytes_of_rates_details_silent_workers_and_replays_never_change() {
    let keyed = || vec![envelope::idempotent(&parse(r#"1 counter/add {"amount":1}"#), &[], "k")];
    let entries = [
        parse(r#"1 jobs/join {"worker":"W","lease_ms":600000}"#),
        parse(r#"1 queues/limit {"limit":{"rate":1,"per_ms":60000}}"#),
        parse(r#"1 queues/enqueue_once {"payload":"x","unique":"u"}"#),
        parse(r#"1 schedules/add {"name":"s","timing":{"every_ms":1000},"job":{"payload":"y"}}"#),
        parse(r#"1 schedules/run {"name":"s"}"#),
        vec![system(SystemCommand::Tick)],
        parse(r#"1 queues/take {"member":1,"count":2}"#),
        keyed(),
        keyed(),
    ];
    check("rates", &applied_with_new_tables(VERSION_6, entries.into_iter()));
}

#[test]
fn the_bytes_of_evictable_idempotency_keys_never_change() {
    let add = parse(r#"1 counter/add {"amount":1}"#);
    let entry = vec![envelope::idempotent(&add, &[], "\0k")];
    check("evictable", &applied_with_new_tables(VERSION_6, [entry].into_iter()));
}

#[test]
fn the_bytes_of_idempotency_keys_with_shares_never_change() {
    let add = parse(r#"1 counter/add {"amount":1}"#);
    let keyed = envelope::Form::Command.mark(envelope::idempotent(&add, &[], "k"));
    let applied = applied_with_new_tables(VERSION_7, [vec![keyed]].into_iter());
    let bounds = Bounds {
        entry_bytes: 9,
        full_at: None,
        limits_replies: false,
        is_disk_overgrown: false,
        is_nearly_full: false,
        room: Some(Room { limit: 8, free: 5 }),
    };
    let entry = encode_entry_with(Header { bounds: Some(bounds), ..Header::default() }, &add);
    let of_keys = applied.lines().filter(|line| line.trim_start().starts_with("batch"));
    check("key-shares", &format!("{}\n{}\n", Vec::from_iter(of_keys).join("\n"), entry.escape_ascii()));
}

#[test]
fn the_bytes_of_jobs_that_wait_for_their_keys_rate_never_change() {
    let take = |after| parse(&format!(r#"1 queues/take {{"member":1,"after":{after},"count":64}}"#));
    let limit = |limit| parse(&format!(r#"1 queues/limit {{"limit":{limit},"per_key":true}}"#));
    let jobs = (0..64).flat_map(|key| parse(&format!(r#"1 queues/enqueue {{"payload":"","key":"{key}"}}"#)));
    let entries = [
        parse(r#"1 jobs/join {"worker":"W","lease_ms":600000}"#),
        parse(r#"1 jobs/acknowledge {"member":1,"epoch":1,"phase":2}"#),
        limit(r#"{"rate":1,"per_ms":60000}"#),
        jobs.collect(),
        take(0),
        // The worker returns all jobs, so they need a second token.
        parse(r#"1 queues/renew {"member":1,"after":1000,"running":[],"takes_jobs":true}"#),
        vec![system(SystemCommand::Tick)],
        take(1000),
        limit("null"),
    ];
    let applied = applied_with_new_tables(VERSION_6, entries.into_iter());
    let mut rows = applied.lines().filter(|row| row.contains("throttled") || row.contains("releases"));
    check(
        "throttled",
        &format!("{}\n{}\n", rows.next().expect("a delayed job"), rows.next_back().expect("a cursor")),
    );
}

#[test]
fn the_bytes_of_atomic_batches_offers_and_orphaned_leases_never_change() {
    let mut all = built_in_commands()[..5].to_vec();
    all.extend([
        finalize(4, &[(ACCESS_SERVICE, 10), (SYSTEM_SERVICE, 9), ("quorate-locks", 10)]),
        envelope::atomic(&parse(r#"2 locks/enqueue {"name":"x","wait_ms":600000}"#), &[]),
        parse(r#"1 locks/force_release {"name":"x"}"#).remove(0),
        access(AccessCommand::RevokeToken { name: "old".to_owned() }),
        system(SystemCommand::Tick),
    ]);
    check("version-4", &applied_and_restored(all));
}

#[test]
fn the_bytes_of_a_grace_period_never_change() {
    let mut all = built_in_commands()[..5].to_vec();
    all.extend([
        finalize(4, &[(ACCESS_SERVICE, 11), (SYSTEM_SERVICE, 9)]),
        access(AccessCommand::RotateWithGrace {
            name: "old".to_owned(),
            hash: [b'g'; 32],
            grace_ms: 600_000,
        }),
    ]);
    check("grace", &applied_and_restored(all));
}

#[test]
fn the_bytes_of_the_reserve_for_locks_never_change() {
    let finalize = finalize(4, &[(SYSTEM_SERVICE, 9), ("quorate-locks", 1)]);
    let lease = parse(r#"1 locks/create_lease {"ttl_ms":600000}"#).remove(0);
    check("reserve", &applied_and_restored(vec![finalize, set("max-state-size", "10"), lease]));
}

#[test]
fn the_bytes_of_growth_beyond_a_full_memory_never_change() {
    let mut replicas = Replicas::new(registry());
    replicas.apply(0, &parse(r#"1 counter/add {"name":"hits","amount":5}"#));
    let bounds = Some(Bounds {
        entry_bytes: 1 << 20,
        full_at: Some(10_000),
        limits_replies: true,
        is_disk_overgrown: false,
        is_nearly_full: false,
        room: None,
    });
    let expire = parse(r#"1 keys/expire {"counter":"hits","ttl_ms":1000}"#);
    let entry = encode_entry_with(Header { bounds, ..Header::default() }, &expire);
    replicas.apply_entry(&entry).expect("an entry");
    let rows = replicas.rows().iter().map(|(key, value)| row(key, value));
    let excess = String::from_iter(rows.filter(|row| row.contains("memory_excess")));
    check("excess", &format!("{}\n{excess}", entry.escape_ascii()));
}

#[test]
fn the_bytes_of_a_skipped_call_never_change() {
    use quorate_machine::panics::{Cause, Mark, Marks};
    let mut replicas = Replicas::new(quorate::Registry::new().with(tickets::Tickets));
    let call = codec::encode(&tickets::Command::Call { desk: "visa".to_owned() });
    let marks =
        Marks { revision: 0, failed: vec![Mark { call: 0, cause: Cause::Panic("a bug".to_owned()) }] };
    let header = Header { time: 7, ..Header::default() };
    let entry = encode_marked_entry(header, Some(&marks), &[Command::sessionless("tickets", call)]);
    replicas.apply_entry(&entry).expect("an entry");
    let rows = replicas.rows().iter().map(|(key, value)| row(key, value));
    let record = String::from_iter(rows.filter(|row| row.contains("panics")));
    check("panics", &format!("{}\n{record}", entry.escape_ascii()));
}

#[test]
fn the_bytes_of_a_shared_session_never_change() {
    let open = SessionCommand::OpenShared { name: "C1".to_owned() };
    let entry = vec![Command::sessionless(SESSION_SERVICE, codec::encode(&open))];
    check("shared-session", &applied_with_new_tables(VERSION_5, [entry].into_iter()));
}

#[test]
fn the_bytes_of_an_unfinished_sweep_never_change() {
    let many =
        |count, line: &str| (0..count).flat_map(|n: u32| parse(&line.replace('N', &n.to_string()))).collect();
    let entries = [
        parse(r#"1 locks/create_lease {"ttl_ms":600000}"#),
        many(200, r#"1 locks/acquire {"name":"N","lease":1}"#),
        many(600, r#"1 keys/set {"counter":"N","value":1,"lease":1}"#),
        parse(r#"1 locks/revoke_lease {"lease":1}"#),
        vec![system(SystemCommand::Tick)],
    ];
    check("sweep", &applied_with_new_tables(VERSION_4, entries.into_iter()));
}

/// Shows the first row of each table when it appears, because some tables are empty again later.
fn applied_with_new_tables(cluster: u32, entries: impl Iterator<Item = Vec<Command>>) -> String {
    let versions = Versions { cluster, ..registry().versions().clone() };
    let mut replicas = Replicas::with_versions(registry(), &versions);
    let (mut text, mut tables) = (String::new(), BTreeSet::new());
    // The row of a session has the uptime only if that differs from the time.
    replicas.outage(100);
    for (second, entry) in (1..).zip(entries) {
        let outcome = replicas.apply(second * 1_000, &entry).remove(0);
        let DeltaResult::Reply(reply) = outcome.result else { panic!("entry {second}: {outcome:?}") };
        text +=
            &format!("{} {} -> {}\n", entry[0].service, entry[0].body.escape_ascii(), reply.escape_ascii());
        for (key, value) in replicas.rows().iter().filter(|(key, _)| !key.starts_with(b"system\0")) {
            let table: Vec<Vec<u8>> = key.split(|byte| *byte == 0).take(2).map(<[u8]>::to_vec).collect();
            if tables.insert(table) {
                text += &format!("  {}", row(key, value));
            }
        }
    }
    text
}

/// The entries and replies of these commands, the rows after them, and the rows after a restore.
fn applied_and_restored(commands: Vec<Command>) -> String {
    applied_and_forked(commands, None)
}

fn applied_and_forked(commands: Vec<Command>, fork: Option<&Fork>) -> String {
    let (mut rows, mut text) = (MemRows::default(), String::new());
    let mut machine = Machine::new(registry(), &rows, 0, 0).expect("a new machine");
    for (second, command) in (1..).zip(commands) {
        let has_uptime = machine.reader(&rows).versions().cluster >= VERSION_3;
        let uptime = has_uptime.then(|| machine.uptime() + 900);
        let entry = encode_entry_with_uptime(second * 1_000, uptime, &[command]);
        let outcome = machine.apply(&mut rows, &entry).expect("an intact state").remove(0);
        let DeltaResult::Reply(reply) = outcome.result else { panic!("command {second}: {outcome:?}") };
        text += &format!("{} -> {}\n", entry.escape_ascii(), reply.escape_ascii());
    }
    let before: Vec<String> = rows.iter().map(|(key, value)| row(key, value)).collect();
    text += &format!("rows\n{}rows that a restore writes\n", before.concat());
    let succession = Succession { predecessor: Some(identity().cluster_id), ..Succession::default() };
    let replaced = fork.map(|fork| Replaced { clusters: Vec::new(), locations: fork.locations.clone() });
    machine.succeed_at(&mut rows, succession, fork, replaced, 100_000).expect("an intact state");
    text.extend(rows.iter().map(|(key, value)| row(key, value)).filter(|row| !before.contains(row)));
    text
}

#[test]
fn the_rows_of_a_second_restore_never_change() {
    let mut rows = MemRows::default();
    let mut machine = Machine::new(registry(), &rows, 0, 0).expect("a new machine");
    for parent in ["first", "second"] {
        let succession =
            Succession { predecessor: Some(parent.to_owned()), keep_tokens: true, keep_schedule: true };
        machine.succeed(&mut rows, succession, 0).expect("an intact state");
    }
    let is_new = |row: &String| row.contains("ancestors") || row.contains("keeps_tokens");
    check(
        "second-restore",
        &String::from_iter(rows.iter().map(|(key, value)| row(key, value)).filter(is_new)),
    );
}

#[test]
fn the_file_of_a_recovery_never_changes() {
    let peers = [(2, "127.0.0.1:9002".to_owned())].into();
    let old = OldCluster { cluster_id: identity().cluster_id, node_id: 1, peers, recovered_ms: 3 };
    check("predecessor.json", &(serde_json::to_string_pretty(&old).expect("JSON") + "\n"));
}

#[test]
fn every_table_has_a_pinned_row() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let pins = all_text(&root.join("tests/linked/disk"));
    let sources = all_text(&root.join("machine/src")) + &all_text(&root.join("services/src"));
    let declaration = Regex::new(r#"(?:Table::new\(|Table::of\([^,]+, |TABLE: &str = |table: )"(\w+)""#)
        .expect("a pattern");
    let tables: Vec<&str> =
        declaration.captures_iter(&sources).map(|found| found.extract::<1>().1[0]).collect();
    assert!(tables.contains(&"counters") && tables.contains(&"sessions"), "{tables:?}");
    let missing: Vec<_> =
        tables.iter().filter(|table| !pins.contains(&format!(r"\x00{table}\x00"))).collect();
    assert!(missing.is_empty(), "add commands to this file that write rows to {missing:?}");
}

/// The text of a file, or of all files below a directory.
fn all_text(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| all_text(&entry.expect("an entry").path())).collect(),
        Err(_) => text(path),
    }
}

/// Compares `now` with the golden file. With `UPDATE_GOLDENFILES`, writes the file instead.
fn check(name: &str, now: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/linked/disk").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(&file, now).expect("the golden file is written");
    }
    let golden = fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    for (now, golden) in now.lines().zip(golden.lines()) {
        assert_eq!(now, golden, "{name}: other builds could not read this");
    }
    assert_eq!(now.lines().count(), golden.lines().count(), "{name}: {now}");
}

fn text(file: &Path) -> String {
    fs::read_to_string(file).expect("a text")
}

/// The names in a directory. Links are shown with their targets.
fn names(dir: &Path) -> String {
    let mut names: Vec<String> = fs::read_dir(dir)
        .expect("a directory")
        .map(|entry| {
            let path = entry.expect("an entry").path();
            let name = path.file_name().expect("a name").to_string_lossy().into_owned();
            match fs::read_link(&path) {
                Ok(target) => format!("{name} -> {}\n", target.display()),
                Err(_) if path.is_dir() => format!("{name}/\n"),
                Err(_) => format!("{name}\n"),
            }
        })
        .collect();
    names.sort();
    names.concat()
}

fn only_file(dir: &Path, extension: &str) -> Vec<u8> {
    let files = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    let files: Vec<_> =
        files.filter(|file| file.extension().is_some_and(|found| found == extension)).collect();
    let [file] = &files[..] else { panic!("expected one file, found {files:?}") };
    fs::read(file).expect("a file")
}

/// Removes the random number of the log, and the checksums that depend on it.
fn without_random(mut log: Vec<u8>) -> Vec<u8> {
    // The header of a batch: a checksum, a length, the version of the record, and the number.
    const LONG_NUMBER: u8 = 253;
    for header in log.chunks_mut(4096).filter(|block| block[7] == LONG_NUMBER) {
        header[..4].fill(0);
        header[8..16].fill(0);
    }
    log
}

/// Escapes the bytes, 64 on each line. Lines of zeros are combined to their number.
fn escaped(bytes: &[u8]) -> String {
    let (mut text, mut zeros) = (String::new(), 0);
    for line in bytes.chunks(64) {
        if line.iter().all(|byte| *byte == 0) {
            zeros += line.len();
            continue;
        }
        if zeros > 0 {
            text += &format!("{zeros} zeros\n");
            zeros = 0;
        }
        text += &format!("{}\n", line.escape_ascii());
    }
    if zeros > 0 {
        text += &format!("{zeros} zeros\n");
    }
    text
}

/// The frames and rows of a snapshot. `storage/src/snapshot.rs` describes the layout.
fn rows(snapshot: &[u8]) -> String {
    let (magic, mut rest) = snapshot.split_at(8);
    let mut text = format!("{}\n", magic.escape_ascii());
    let mut is_position = true;
    while !rest.is_empty() {
        let (length, checksum) = (take_number(&mut rest), take_number(&mut rest));
        text += &format!("frame of {length} bytes, checksum {checksum:08x}\n");
        let (mut frame, after) = rest.split_at(length as usize);
        rest = after;
        if std::mem::take(&mut is_position) {
            text += &format!("{}\n", frame.escape_ascii());
            continue;
        }
        while !frame.is_empty() {
            let (key, value) = (take_bytes(&mut frame), take_bytes(&mut frame));
            text += &row(key, value);
        }
    }
    text
}

fn row(key: &[u8], value: &[u8]) -> String {
    format!("{} = {}\n", key.escape_ascii(), value.escape_ascii())
}

fn take_number(bytes: &mut &[u8]) -> u32 {
    let (number, rest) = bytes.split_first_chunk().expect("four bytes");
    *bytes = rest;
    u32::from_le_bytes(*number)
}

fn take_bytes<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let length = take_number(bytes) as usize;
    let (taken, rest) = bytes.split_at(length);
    *bytes = rest;
    taken
}
