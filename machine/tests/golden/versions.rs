//! An old and a new build apply the same log, before and after an upgrade is finalized.

use quorate_machine::backups::{Record, Run};
use quorate_machine::delta::{Command, DeltaResult, encode_entry};
use quorate_machine::versions::{ServiceVersion, Versions};
use quorate_machine::{ApplyError, BACKUP_SCHEDULE, Machine, Registry, SystemCommand, SystemReply};
use quorate_service::tables::{MemRows, Rows as _};
use quorate_service::{Context, Millis, QueryContext, Refusal, Service, Table, Tables, View, codec};
use quorate_testing::Kit;
use serde::{Deserialize, Serialize};

use super::script::open;
use super::{reply, system};

const TOTAL: Table<(), u64> = Table::new("total");
const MAX_POINTS: u64 = 10;

fn add(tables: &mut Tables<'_>, points: u64) -> u64 {
    let total = tables.get(&TOTAL, &()).unwrap_or(0) + points;
    tables.put(&TOTAL, &(), &total);
    total
}

/// Version 1 of a service that adds points.
struct OldScore;

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add { points: u64 },
}

impl Service for OldScore {
    const NAME: &'static str = "score";
    type Command = OldCommand;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&self, tables: &mut Tables, _: &mut Context, command: OldCommand) -> Result<u64, Refusal> {
        let OldCommand::Add { points } = command;
        if points > MAX_POINTS {
            return Err(Refusal::of("too_many").with("points", points));
        }
        Ok(add(tables, points))
    }

    fn query(&self, _: &View, _: &QueryContext, (): ()) -> Result<(), Refusal> {
        Ok(())
    }

    fn refusal_text(&self, _: &str) -> Option<&'static str> {
        Some("{points} is too much")
    }
}

/// Version 2 counts points twice, has another command, and rewords the refusal.
struct NewScore;

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add { points: u64 },
    Bonus {},
}

impl Service for NewScore {
    const NAME: &'static str = "score";
    const VERSION: u32 = 2;
    type Command = NewCommand;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: NewCommand) -> Result<u64, Refusal> {
        match command {
            NewCommand::Add { points } if points > MAX_POINTS => {
                Err(Refusal::of("too_many").with("points", points))
            }
            NewCommand::Add { points } if context.version() >= 2 => Ok(add(tables, 2 * points)),
            NewCommand::Add { points } => Ok(add(tables, points)),
            NewCommand::Bonus {} => Ok(add(tables, 100)),
        }
    }

    fn query(&self, _: &View, _: &QueryContext, (): ()) -> Result<(), Refusal> {
        Ok(())
    }

    fn refusal_text(&self, _: &str) -> Option<&'static str> {
        Some("add fewer than {points} points")
    }
}

/// A service of the new build that counts ticks. Its command returns their number.
struct Ticks;

impl Service for Ticks {
    const NAME: &'static str = "ticks";
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&self, tables: &mut Tables, _: &mut Context, (): ()) -> Result<u64, Refusal> {
        Ok(add(tables, 0))
    }

    fn query(&self, _: &View, _: &QueryContext, (): ()) -> Result<(), Refusal> {
        Ok(())
    }

    fn next_deadline(&self, _: &View) -> Option<Millis> {
        Some(0)
    }

    fn tick(&self, tables: &mut Tables, _: &mut Context) {
        add(tables, 1);
    }
}

fn old_build() -> Registry {
    Registry::new().with(OldScore)
}

fn new_build() -> Registry {
    Registry::new().with(NewScore).with(Ticks)
}

struct Replica {
    machine: Machine,
    rows: MemRows,
}

impl Replica {
    /// A replica at cluster version 1, with the session 1.
    fn new(build: Registry) -> Self {
        let rows = MemRows::default();
        let machine = Machine::new(build, &rows, 0, 0).expect("empty rows can be read");
        let mut replica = Self { machine, rows };
        replica.apply(&open(None, None));
        replica
    }

    /// A replica of a cluster that has finalized the versions of the old build.
    fn before_upgrade(build: Registry) -> Self {
        let mut replica = Self::new(build);
        assert_eq!(replica.apply(&finalize(&old_build())), reply(SystemReply::Done));
        replica
    }

    fn restart(&mut self, build: Registry) {
        self.machine = Machine::new(build, &self.rows, self.machine.revision(), 0).expect("rows can be read");
    }

    fn try_apply(&mut self, command: &Command) -> Result<DeltaResult, ApplyError> {
        let entry = encode_entry(0, std::slice::from_ref(command));
        let mut outcomes = self.machine.apply(&mut self.rows, &entry)?;
        self.machine.settle(&mut self.rows)?;
        Ok(outcomes.remove(0).result)
    }

    fn apply(&mut self, command: &Command) -> DeltaResult {
        self.try_apply(command).expect("the build can apply the command")
    }

    fn refusal(&mut self, command: &Command) -> Refusal {
        match self.apply(command) {
            DeltaResult::Refused(refusal) => *refusal,
            other => panic!("{other:?}"),
        }
    }

    fn stores(&self, text: &str) -> bool {
        self.rows.iter().any(|(_, value)| String::from_utf8_lossy(value).contains(text))
    }

    fn next_deadline(&self) -> Option<Millis> {
        self.machine.reader(&self.rows).next_deadline().expect("rows can be read")
    }
}

fn finalize(build: &Registry) -> Command {
    system(SystemCommand::Finalize(build.versions().clone()))
}

fn score(sequence: u64, command: NewCommand) -> Command {
    Command { session: 1, sequence, ..Command::sessionless(NewScore::NAME, codec::encode(&command)) }
}

fn ticks() -> Command {
    Command::sessionless(Ticks::NAME, codec::encode(&()))
}

#[test]
fn both_builds_have_the_same_state_until_the_upgrade_is_finalized() {
    let [mut old, mut new] = [old_build(), new_build()].map(Replica::before_upgrade);
    let mut both = |command: Command| {
        let results = [old.apply(&command), new.apply(&command)];
        assert_eq!(old.rows.hash(), new.rows.hash(), "after {command:?}");
        assert_eq!(old.next_deadline(), new.next_deadline());
        results
    };
    assert_eq!(both(score(1, NewCommand::Add { points: 3 })), [reply(3_u64), reply(3_u64)]);
    let [old_refusal, new_refusal] = both(score(2, NewCommand::Add { points: 11 }));
    assert_ne!(old_refusal, new_refusal, "each build uses its own text");
    both(system(SystemCommand::Tick));
    for command in [score(3, NewCommand::Bonus {}), ticks()] {
        let results = both(command);
        assert!(results.iter().all(|result| matches!(result, DeltaResult::Unsupported(_))), "{results:?}");
    }
}

#[test]
fn finalizing_enables_new_commands_behaviour_and_services() {
    let mut new = Replica::before_upgrade(new_build());
    let bonus = score(1, NewCommand::Bonus {});
    assert!(matches!(new.apply(&bonus), DeltaResult::Unsupported(_)));
    new.apply(&finalize(&new_build()));
    assert_eq!(new.apply(&bonus), reply(100_u64));
    assert_eq!(new.apply(&score(2, NewCommand::Add { points: 3 })), reply(106_u64));
    assert_eq!(new.next_deadline(), Some(0));
    new.apply(&system(SystemCommand::Tick));
    assert_eq!(new.apply(&ticks()), reply(1_u64));
}

#[test]
fn the_old_build_stops_once_the_upgrade_is_finalized() {
    let [mut old, mut new] = [old_build(), new_build()].map(Replica::before_upgrade);
    let too_old = Err(ApplyError::TooOld("version 2 of score, the service ticks".to_owned()));
    assert_eq!(old.try_apply(&finalize(&new_build())), too_old);
    new.apply(&finalize(&new_build()));
    new.restart(old_build());
    assert_eq!(new.try_apply(&system(SystemCommand::Tick)), too_old);
}

#[test]
fn versions_cannot_be_lowered() {
    let mut new = Replica::new(new_build());
    new.apply(&finalize(&new_build()));
    let hash = new.rows.hash();
    for lower in [finalize(&old_build()), system(SystemCommand::Finalize(Versions::default()))] {
        assert_eq!(new.refusal(&lower).code, "downgrade");
    }
    assert_eq!(new.apply(&finalize(&new_build())), reply(SystemReply::Done));
    assert_eq!(new.rows.hash(), hash);
}

#[test]
fn a_backup_schedule_needs_cluster_version_2() {
    let (name, value) = (BACKUP_SCHEDULE.to_owned(), "every 1h keep 3 to /backups".to_owned());
    let set = system(SystemCommand::Set { name, value });
    let refusal = Replica::new(old_build()).refusal(&set);
    assert!(refusal.detail.contains("needs cluster version 2"), "{refusal:?}");
    assert_eq!(Replica::before_upgrade(old_build()).apply(&set), reply(SystemReply::Done));
}

#[test]
fn a_retry_gets_the_text_of_a_refusal_although_no_row_contains_it() {
    let mut replica = Replica::before_upgrade(old_build());
    let command = score(1, NewCommand::Add { points: 11 });
    let first = replica.refusal(&command);
    assert_eq!(first.detail, "11 is too much");
    assert!(replica.stores("too_many") && !replica.stores("is too much"));
    assert_eq!(replica.refusal(&command), first);
    replica.restart(new_build());
    assert_eq!(replica.refusal(&command).detail, "add fewer than 11 points");
}

#[test]
fn cluster_version_1_stores_the_text_of_a_refusal() {
    let mut replica = Replica::new(old_build());
    let command = score(1, NewCommand::Add { points: 11 });
    replica.refusal(&command);
    assert!(replica.stores("11 is too much"));
    replica.restart(new_build());
    replica.apply(&finalize(&new_build()));
    assert_eq!(replica.refusal(&command).detail, "11 is too much");
}

#[test]
fn an_entry_with_an_unknown_extension_is_applied() {
    let Replica { mut machine, mut rows } = Replica::before_upgrade(old_build());
    let mut entry = encode_entry(0, &[score(1, NewCommand::Add { points: 3 })]).to_vec();
    codec::extend(&mut entry, 99, "from a later build");
    assert_eq!(machine.apply(&mut rows, &entry).unwrap()[0].result, reply(3_u64));
}

#[test]
fn the_system_commands_of_cluster_version_2_have_pinned_bytes() {
    let services = [("s".to_owned(), ServiceVersion { version: 3, commands: 4 })].into();
    let versions = Versions { cluster: 2, services };
    let run = Run { number: 2, holder: 3, begun: 4, to: "/x".to_owned(), is_done: false };
    let record = Record { run: Some(2), time: 3, revision: 4, bytes: 5, to: "/x".to_owned() };
    let pins: [(SystemCommand, &[u8]); 4] = [
        (SystemCommand::Init { base: 9, versions: versions.clone() }, b"\x01\x05\x09\x02\x01\x01s\x03\x04"),
        (SystemCommand::Finalize(versions), b"\x01\x06\x02\x01\x01s\x03\x04"),
        (SystemCommand::BeginBackup(run), b"\x01\x07\x02\x03\x04\x02/x\x00"),
        (SystemCommand::EndBackup(record), b"\x01\x08\x01\x02\x03\x04\x05\x02/x"),
    ];
    for (command, bytes) in pins {
        assert_eq!(codec::encode(&command), bytes, "{command:?}");
        assert_eq!(codec::decode(bytes), Ok(command));
    }
}

#[test]
fn a_kit_keeps_the_old_behaviour_until_it_finalizes() {
    let mut kit = Kit::at_version(NewScore, 1);
    let ada = kit.session();
    assert_eq!(kit.call(ada, &NewCommand::Add { points: 3 }), Ok(3));
    kit.finalize();
    assert_eq!(kit.call(ada, &NewCommand::Add { points: 3 }), Ok(9));
    kit.check();
}
