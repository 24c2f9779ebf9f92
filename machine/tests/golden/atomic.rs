//! Atomic batches of a user's service.

use std::cell::Cell;

use quorate_machine::delta::{Command, DeltaResult, encode_entry};
use quorate_machine::envelope::{atomic, replies, split_refusal};
use quorate_machine::versions::{VERSION_3, Versions};
use quorate_machine::{Machine, Registry, SystemCommand, passes_low_disk, passes_overload, supports};
use quorate_service::tables::{MemRows, Rows as _};
use quorate_service::{Context, POSTPONED, QueryContext, Refusal, Service, Table, Tables, View, codec};
use quorate_testing::Replicas;
use serde::{Deserialize, Serialize};

use self::Change::{Clear, IsAtomic, Refuse, Show, Spend, Write};
use super::script::open;
use super::{reply, system};

struct Notes;

const NOTES: Table<(u64, u32), String> = Table::new("notes");

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Change {
    /// Writes rows under a new id, emits their text, and replies with the id.
    Write {
        rows: u32,
        bytes: usize,
    },
    /// Writes a row before it refuses.
    Refuse,
    Spend(usize),
    IsAtomic,
    /// Removes the first row under this id.
    Clear(u64),
    /// Changes nothing, and refuses with a current value of this length.
    Show(usize),
}

/// A note of this length passes a full state, as a TTL does.
pub(super) const EXEMPT_BYTES: usize = 77;
const NOTE: Change = Write { rows: 1, bytes: 100 };

impl Service for Notes {
    const NAME: &'static str = "notes";
    type Command = Change;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&self, tables: &mut Tables, context: &mut Context, change: Change) -> Result<u64, Refusal> {
        match change {
            Write { rows, bytes } => tables.all_or_nothing(context, |tables, context| {
                let text = "x".repeat(bytes);
                (0..rows).for_each(|row| tables.put(&NOTES, &(context.new_id(), row), &text));
                context.emit("note", &text);
                Ok(context.new_id())
            }),
            Refuse => {
                tables.put(&NOTES, &(0, 0), &String::new());
                Err(Refusal::of("no").with("who", "ada").with_current(7))
            }
            Spend(bytes) => {
                context.spend(bytes);
                Ok(0)
            }
            Show(bytes) => Err(Refusal::of("no").with("who", "ada").with_current("x".repeat(bytes))),
            IsAtomic => Ok(context.is_atomic().into()),
            Clear(id) => {
                tables.remove(&NOTES, &(id, 0));
                Ok(id)
            }
        }
    }

    fn query(&self, _: &View, _: &QueryContext, (): ()) -> Result<(), Refusal> {
        Ok(())
    }

    fn refusal_text(&self, _: &str) -> Option<&'static str> {
        Some("{who} may not")
    }

    fn runs_when_full(&self, change: &Change) -> bool {
        matches!(change, Write { bytes: EXEMPT_BYTES, .. })
    }

    fn passes_overload(&self, change: &Change) -> bool {
        matches!(change, IsAtomic)
    }
}

pub(super) fn registry() -> Registry {
    Registry::new().with(Notes)
}

pub(super) fn single(change: &Change) -> Command {
    Command::sessionless(Notes::NAME, codec::encode(change))
}

pub(super) fn batch(changes: &[Change]) -> Command {
    atomic(&Vec::from_iter(changes.iter().map(single)), &[])
}

fn in_session(sequence: u64, changes: &[Change]) -> Command {
    Command { session: 1, sequence, ..batch(changes) }
}

fn send(replicas: &mut Replicas, command: Command) -> DeltaResult {
    replicas.apply(0, &[command]).remove(0).result
}

fn numbers(result: &DeltaResult) -> Vec<u64> {
    let DeltaResult::Reply(reply) = result else { panic!("{result:?}") };
    replies(reply).expect("a list").iter().map(|reply| codec::decode(reply).expect("a number")).collect()
}

pub(super) fn refused(result: &DeltaResult) -> (usize, Refusal) {
    let DeltaResult::Refused(refusal) = result else { panic!("{result:?}") };
    split_refusal(refusal).expect("the refusal of one command")
}

#[test]
fn each_command_has_its_own_id_and_only_applied_ones_have_events() {
    let mut replicas = Replicas::new(registry());
    // These events fill several blocks.
    let long = Write { rows: 1, bytes: 50_000 };
    let entry = [single(&NOTE), batch(&[long, long, long, Refuse]), batch(&[long; 3]), single(&NOTE)];
    let outcomes = replicas.apply(0, &entry);
    assert_eq!((numbers(&outcomes[2].result), &outcomes[3].result), (vec![3, 4, 5], &reply(6_u64)));
    let (events, _) = replicas.reader().events((0, 0), usize::MAX, |_| true).unwrap().unwrap();
    assert_eq!(Vec::from_iter(events.iter().map(|event| event.0)), [(1, 0), (3, 0), (3, 1), (3, 2), (4, 0)]);
    replicas.reopen();
    assert_eq!(numbers(&send(&mut replicas, batch(&[NOTE, IsAtomic]))), [7, 1]);
    assert_eq!(send(&mut replicas, single(&IsAtomic)), reply(0_u64));
}

#[test]
fn a_refusal_at_any_place_leaves_the_rows_and_their_count_unchanged() {
    let mut replicas = Replicas::new(registry());
    let limit = SystemCommand::Set { name: "max-state-size".to_owned(), value: "2000".to_owned() };
    replicas.apply(0, &[system(limit), batch(&[NOTE, NOTE])]);
    let before = (replicas.rows().hash(), replicas.reader().state_size());
    let causes = [
        (Refuse, "no"),
        (Write { rows: 1, bytes: 2_000 }, "state_full"),
        (Spend(5 << 20), "batch_too_large"),
    ];
    for (cause, code) in causes {
        for place in 0..3 {
            let mut changes = vec![NOTE; 2];
            changes.insert(place, cause);
            let (index, refusal) = refused(&send(&mut replicas, batch(&changes)));
            assert_eq!((index, &*refusal.code), (place, code));
            assert_eq!((replicas.rows().hash(), replicas.reader().state_size()), before);
        }
    }
    assert_eq!(refused(&send(&mut replicas, batch(&[NOTE; 20]))).1.code, "state_full", "growth adds up");
}

#[test]
fn a_retry_gets_the_first_replies_or_the_refusal_with_its_text() {
    let mut replicas = Replicas::new(registry());
    replicas.apply(0, &[open(None, None)]);
    let wide = Write { rows: 16_385, bytes: 0 };
    let fenced = Command { session: 1, sequence: 4, ..atomic(&[single(&NOTE)], &[5, 9]) };
    let entry =
        [in_session(1, &[NOTE; 300]), in_session(2, &[NOTE, Refuse]), in_session(3, &[wide; 2]), fenced];
    let first = replicas.apply(0, &entry);
    let (index, refusal) = refused(&first[1].result);
    assert_eq!((index, &*refusal.detail, refusal.current.as_deref()), (1, "ada may not", Some("7")));
    assert_eq!(refused(&first[2].result).1.code, "batch_too_large");
    assert!(matches!(&first[3].result, DeltaResult::Refused(refusal) if refusal.code == "fenced"));
    replicas.reopen();
    assert_eq!(replicas.apply(0, &entry), first);
    assert_eq!(send(&mut replicas, in_session(2, &[NOTE])), DeltaResult::SequenceReused);
}

#[test]
fn a_full_entry_postpones_a_batch_as_a_whole() {
    let mut replicas = Replicas::new(registry());
    let crosses = in_session(1, &[Spend(2 << 20), IsAtomic]);
    let outcomes =
        replicas.apply(0, &[open(None, None), single(&Spend(7 << 20)), crosses, in_session(2, &[IsAtomic])]);
    assert_eq!(numbers(&outcomes[2].result), [0, 1]);
    assert!(matches!(&outcomes[3].result, DeltaResult::Refused(refusal) if refusal.code == POSTPONED));
    assert_eq!(numbers(&send(&mut replicas, in_session(2, &[IsAtomic]))), [1]);
}

#[test]
fn a_batch_that_is_too_new_runs_with_the_same_sequence_after_the_upgrade() {
    let current = registry().versions().clone();
    let mut fewer_commands = current.clone();
    fewer_commands.services.get_mut(Notes::NAME).unwrap().commands = 1;
    for old in [Versions { cluster: VERSION_3, ..current.clone() }, fewer_commands] {
        let mut replicas = Replicas::with_versions(registry(), &old);
        let outcomes = replicas.apply(0, &[open(None, None), in_session(1, &[NOTE, IsAtomic])]);
        assert!(matches!(outcomes[1].result, DeltaResult::Unsupported(_)));
        assert!(!replicas.rows().iter().any(|(key, _)| key.starts_with(b"notes")));
        replicas.apply(0, &[system(SystemCommand::Finalize(current.clone()))]);
        assert_eq!(numbers(&send(&mut replicas, in_session(1, &[NOTE, IsAtomic]))), [4, 1]);
    }
}

#[test]
fn a_batch_passes_a_guard_only_if_each_command_does() {
    let passes = |Command { service, body, .. }: Command| {
        [supports, passes_overload, passes_low_disk].map(|guard| guard(&registry(), &service, &body))
    };
    assert_eq!(passes(batch(&[IsAtomic; 2])), [true; 3]);
    assert_eq!(passes(batch(&[IsAtomic, NOTE])), [true, false, false]);
    for foreign in [system(SystemCommand::Tick), batch(&[IsAtomic]), Command::sessionless("notes", vec![9])] {
        assert_eq!(passes(atomic(&[single(&IsAtomic), foreign], &[])), [false; 3]);
    }
    assert_eq!(passes(Command::sessionless("batch", vec![1, 0, 9])), [false; 3]);
}

#[test]
fn a_long_batch_shows_progress() {
    let (mut rows, steps) = (MemRows::default(), Cell::new(0));
    let mut machine = Machine::new(registry(), &rows, 0, 0).unwrap();
    let init = system(SystemCommand::Init { base: 0, versions: registry().versions().clone() });
    let entry = encode_entry(0, &[init, batch(&[NOTE; 10])]);
    machine.apply_in_steps(&mut rows, &entry, &|| steps.set(steps.get() + 1)).unwrap();
    assert!(steps.get() > 10);
}
