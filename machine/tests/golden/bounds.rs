//! The bounds that an entry carries, with a user's service.

use quorate_machine::bounds::Bounds;
use quorate_machine::delta::{Command, DeltaResult, Header, encode_entry_with};
use quorate_service::tables::Rows as _;
use quorate_testing::Replicas;

use super::atomic::Change::{Clear, IsAtomic, Show, Write};
use super::atomic::{EXEMPT_BYTES, batch, refused, registry, single};
use super::script::{open, open_shared};

const MIB: usize = 1 << 20;
const ROOMY: Bounds = Bounds {
    entry_bytes: 4 * MIB as u64,
    full_at: None,
    limits_replies: false,
    is_disk_overgrown: false,
    is_nearly_full: false,
    room: None,
};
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
fn the_stored_replies_of_repeats_count_like_new_ones() {
    let mut replicas = Replicas::new(registry());
    apply(&mut replicas, None, &[open(None, None)]);
    let long = in_session(1, 1, single(&Show(100_000)));
    let first = apply(&mut replicas, Some(ROOMY), std::slice::from_ref(&long)).remove(0);
    let repeats = apply(&mut replicas, Some(ROOMY), &vec![long; 100]);
    let answered = repeats.iter().take_while(|result| **result == first).count();
    assert!((1..20).contains(&answered), "{answered} replies");
    assert!(repeats[answered..].iter().all(DeltaResult::is_withheld_reply));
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

#[test]
fn from_version_7_wasted_memory_has_its_own_refusal() {
    for (cluster, is_nearly_full, remedy) in
        [(7, false, "Restart"), (7, true, "Delete"), (6, false, "Delete")]
    {
        let mut versions = registry().versions().clone();
        versions.cluster = cluster;
        let mut replicas = Replicas::with_versions(registry(), &versions);
        let note = single(&Write { rows: 1, bytes: 100 });
        let results = apply(&mut replicas, Some(Bounds { is_nearly_full, ..FULL }), &[note]);
        let DeltaResult::Refused(refusal) = &results[0] else { panic!("{results:?}") };
        assert_eq!((&*refusal.code, refusal.status), ("state_full", 507));
        assert!(refusal.detail.contains(remedy), "version {cluster}: {refusal:?}");
    }
}

#[test]
fn commands_that_pass_a_full_memory_grow_it_by_a_quarter_at_most() {
    let mut replicas = Replicas::new(registry());
    let full = Bounds { full_at: Some(4_000), ..ROOMY };
    let note = Write { rows: 1, bytes: EXEMPT_BYTES };
    let accepted = |replicas: &mut Replicas, bounds, command: Command| {
        let results = apply(replicas, Some(bounds), &vec![command; 20]);
        results.iter().filter(|result| matches!(result, DeltaResult::Reply(_))).count()
    };
    assert_eq!(accepted(&mut replicas, full, batch(&[note; 6])), 0, "a refused batch uses no reserve");
    assert_eq!(accepted(&mut replicas, full, single(&note)), 4);
    accepted(&mut replicas, full, single(&Clear(21)));
    assert_eq!(accepted(&mut replicas, full, single(&note)), 1, "a delete makes room");
    assert_eq!(accepted(&mut replicas, ROOMY, single(&note)), 20);
    assert_eq!(accepted(&mut replicas, full, single(&note)), 4, "the next shortage has a new reserve");
}

#[test]
fn commands_that_pass_a_full_disk_add_no_rows_once_it_is_overgrown() {
    let mut replicas = Replicas::new(registry());
    let overgrown = Some(Bounds { is_disk_overgrown: true, ..ROOMY });
    let note = Write { rows: 1, bytes: EXEMPT_BYTES };
    apply(&mut replicas, Some(ROOMY), &[single(&note)]);
    let before = replicas.rows().hash();
    let results = apply(&mut replicas, overgrown, &[single(&note), batch(&[IsAtomic, note])]);
    let DeltaResult::Refused(refusal) = &results[0] else { panic!("{results:?}") };
    assert_eq!((&*refusal.code, refusal.status), ("state_full", 507));
    assert_eq!((refused(&results[1]).1.code, replicas.rows().hash()), (refusal.code.clone(), before));
    assert!(matches!(apply(&mut replicas, overgrown, &[single(&Clear(1))])[0], DeltaResult::Reply(_)));
    assert_ne!(replicas.rows().hash(), before);
}

#[test]
fn with_limited_replies_a_session_continues_only_if_it_acknowledges() {
    let mut replicas = Replicas::new(registry());
    let limited = Some(Bounds { limits_replies: true, ..ROOMY });
    apply(&mut replicas, None, &[open(None, None)]);
    let command = |sequence, acked| Command { acked, ..in_session(1, sequence, single(&IsAtomic)) };
    let mut passes = |commands: &[Command]| {
        apply(&mut replicas, limited, commands).iter().all(|result| *result != DeltaResult::SessionFull)
    };
    assert!(passes(&Vec::from_iter((2..100).map(|sequence| command(sequence, 0)))));
    assert!(!passes(&[command(100, 0)]));
    assert!(passes(&[command(50, 0)]), "a retry gets its reply");
    assert!(passes(&[command(1, 0)]), "the client waits for this one");
    assert!(passes(&[command(100, 99), command(101, 99)]));
}

#[test]
fn with_limited_replies_a_session_stores_no_long_read() {
    let mut replicas = Replicas::new(registry());
    apply(&mut replicas, None, &vec![open(None, None); 3]);
    for (session, bytes, limits_replies, code) in [
        (0, 5_000, true, "no"),
        (1, 100, true, "no"),
        (2, 5_000, false, "no"),
        (3, 5_000, true, "state_full"),
    ] {
        let command = in_session(session, session.min(1), single(&Show(bytes)));
        let results = apply(&mut replicas, Some(Bounds { limits_replies, ..ROOMY }), &[command]);
        assert!(matches!(&results[0], DeltaResult::Refused(refusal) if refusal.code == code), "{results:?}");
    }
}

#[test]
fn with_limited_replies_a_shared_session_continues_while_its_replies_are_short() {
    let mut replicas = Replicas::new(registry());
    let limited = Some(Bounds { limits_replies: true, ..ROOMY });
    apply(&mut replicas, None, &[open_shared("C1")]);
    let mut passes = |first: u64, change| {
        let command = |sequence: u64| Command {
            acked: sequence.saturating_sub(1_024),
            ..in_session(1, sequence, single(&change))
        };
        let commands = Vec::from_iter((first..first + 100).map(command));
        !apply(&mut replicas, limited, &commands).contains(&DeltaResult::SessionFull)
    };
    assert!((1..2_000).step_by(100).all(|first| passes(first, IsAtomic)));
    assert!(!passes(2_001, Show(2_000)));
}
