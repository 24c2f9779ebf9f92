//! The bounds that an entry carries, with a user's service.

use quorate_machine::bounds::Bounds;
use quorate_machine::delta::{Command, DeltaResult, Header, encode_entry_with};
use quorate_service::tables::Rows as _;
use quorate_testing::Replicas;

use super::atomic::Change::{Clear, IsAtomic, Write};
use super::atomic::{batch, refused, registry, single};
use super::script::open;

const MIB: usize = 1 << 20;
const ROOMY: Bounds = Bounds { entry_bytes: 4 * MIB as u64, full_at: None };
const FULL: Bounds = Bounds { full_at: Some(1_000), ..ROOMY };

fn apply(replicas: &mut Replicas, bounds: Option<Bounds>, commands: &[Command]) -> Vec<DeltaResult> {
    let entry = encode_entry_with(Header { bounds, ..Header::default() }, commands);
    replicas.apply_entry(&entry).expect("an entry").into_iter().map(|outcome| outcome.result).collect()
}

fn postponed(results: &[DeltaResult]) -> Vec<bool> {
    results.iter().map(DeltaResult::is_postponed).collect()
}

fn in_session(session: u64, sequence: u64, command: Command) -> Command {
    Command { session, sequence, ..command }
}

#[test]
fn a_full_entry_postpones_the_rest_of_a_heavy_sender_and_later_everybody() {
    let mut replicas = Replicas::new(registry());
    apply(&mut replicas, None, &vec![open(None, None); 3]);
    let write = |mib: u32| single(&Write { rows: 1_024 * mib, bytes: 1_000 });
    let entry = [
        in_session(1, 1, write(4)),
        in_session(1, 2, single(&IsAtomic)),
        in_session(2, 1, single(&IsAtomic)),
        in_session(2, 2, write(2)),
        in_session(3, 1, single(&IsAtomic)),
        in_session(3, 2, batch(&[IsAtomic])),
    ];
    assert_eq!(
        postponed(&apply(&mut replicas, Some(ROOMY), &entry)),
        [false, true, false, false, true, true]
    );
    assert_eq!(
        postponed(&apply(&mut replicas, Some(ROOMY), &entry)),
        [false; 6],
        "sessions do not store that"
    );
}

#[test]
fn an_atomic_batch_beyond_the_bound_changes_nothing_but_an_old_entry_replays_whole() {
    let mut replicas = Replicas::new(registry());
    let large = [batch(&[Write { rows: 1, bytes: MIB }; 6])];
    apply(&mut replicas, None, &[single(&IsAtomic)]);
    let before = replicas.rows().hash();
    let (index, refusal) = refused(&apply(&mut replicas, Some(ROOMY), &large)[0]);
    assert_eq!((index, &*refusal.code, refusal.status), (3, "batch_too_large", 413));
    assert_eq!(replicas.rows().hash(), before);
    assert!(matches!(apply(&mut replicas, None, &large)[0], DeltaResult::Reply(_)));
}

#[test]
fn a_full_memory_refuses_only_growth() {
    let mut replicas = Replicas::new(registry());
    let note = Write { rows: 1, bytes: 100 };
    apply(&mut replicas, Some(ROOMY), &[single(&note)]);
    let before = replicas.rows().hash();
    let results = apply(&mut replicas, Some(FULL), &[single(&note), batch(&[IsAtomic, note])]);
    let DeltaResult::Refused(refusal) = &results[0] else { panic!("{results:?}") };
    assert_eq!((&*refusal.code, refusal.status), ("state_full", 507));
    assert_eq!((refused(&results[1]).1.code, replicas.rows().hash()), (refusal.code.clone(), before));
    assert!(matches!(apply(&mut replicas, Some(FULL), &[single(&Clear(1))])[0], DeltaResult::Reply(_)));
    assert_ne!(replicas.rows().hash(), before);
    assert!(matches!(apply(&mut replicas, Some(ROOMY), &[single(&note)])[0], DeltaResult::Reply(_)));
}
