//! A bug in a user's service fails one call, on every replica alike.

mod service;

use std::borrow::Cow;
use std::io;
use std::ops::Bound;

use bytes::Bytes;
use quorate_machine::access::{AccessCommand, Authority};
use quorate_machine::delta::{
    Author, Command, DeltaResult, EntryReader, Header, Outcome, SESSION_SERVICE, SYSTEM_SERVICE,
    encode_entry, shorten_entry,
};
use quorate_machine::panics::{Cause, Halt, is_void};
use quorate_machine::versions::{VERSION_6, Versions};
use quorate_machine::{
    ApplyError, Machine, QueryError, Reader, Registry, SessionCommand, Succession, SystemCommand, envelope,
};
use quorate_service::tables::{EachRow, MemRows, Rows, Scratch, Tables};
use quorate_service::{Millis, Refusal, codec};

use self::service::{Bug, Buggy, Change};
use super::script::open;
use super::{access, reply, system};

struct Replica {
    machine: Machine,
    rows: MemRows,
}

impl Replica {
    fn new(registry: Registry, versions: &Versions) -> Self {
        let mut rows = MemRows::default();
        versions.write(&mut Tables::new(&mut rows, &Scratch::default(), SYSTEM_SERVICE));
        Self { machine: Machine::new(registry, &rows, 0, 0).expect("no error"), rows }
    }

    fn apply(&mut self, entry: &[u8]) -> Result<Vec<Outcome>, Halt> {
        self.machine.apply_or_halt(&mut self.rows, entry, &|| ())
    }

    fn hash(&mut self) -> u128 {
        self.machine.settle(&mut self.rows).expect("no error");
        self.rows.hash()
    }
}

/// A primary, and a follower that runs the mended build.
struct Pair {
    primary: Replica,
    follower: Replica,
    time: Millis,
}

fn old_build() -> Registry {
    Registry::new().with(Buggy::<1>)
}

fn mended_build() -> Registry {
    Registry::new().with(Buggy::<2>)
}

impl Pair {
    fn new() -> Self {
        Self::at(old_build().versions())
    }

    fn at(versions: &Versions) -> Self {
        let primary = Replica::new(old_build(), versions);
        Self { primary, follower: Replica::new(mended_build(), versions), time: 1_000 }
    }

    fn propose(&mut self, commands: &[Command]) -> Bytes {
        let header = Header { time: self.time, uptime: Some(self.time), ..Header::default() };
        self.primary
            .machine
            .propose(&mut self.primary.rows, header, commands.iter(), &|| ())
            .expect("no error")
    }

    fn commit(&mut self, entry: &[u8]) -> Vec<Outcome> {
        let outcomes = self.primary.apply(entry).expect("no error");
        assert_eq!(self.follower.apply(entry).expect("no error"), outcomes);
        outcomes
    }

    fn run(&mut self, commands: &[Command]) -> Vec<DeltaResult> {
        let entry = self.propose(commands);
        let outcomes = self.commit(&entry);
        assert_eq!(self.primary.hash(), self.follower.hash());
        outcomes.into_iter().map(|outcome| outcome.result).collect()
    }

    fn reader(&self) -> Reader<'_> {
        self.follower.machine.reader(&self.follower.rows)
    }

    /// The sum, which must also be the number of events.
    fn sum(&self) -> usize {
        let sum = serde_json::from_slice(&self.reader().query("buggy", "sum", "").expect("no error"))
            .expect("no error");
        assert_eq!(
            self.reader().events((0, 0), usize::MAX, |_| true).expect("rows").expect("all events").0.len(),
            sum
        );
        sum
    }

    fn counts(&self) -> Vec<(&'static str, u64)> {
        self.reader()
            .panics()
            .expect("no error")
            .iter()
            .map(|record| (record.callback.name(), record.count))
            .collect()
    }
}

fn add(bug: impl Into<Option<Bug>>) -> Command {
    Command::sessionless("buggy", codec::encode(&Change::Add { bug: bug.into() }))
}

fn arm(callback: &str, bug: Bug) -> Command {
    Command::sessionless("buggy", codec::encode(&Change::Arm { callback: callback.to_owned(), bug }))
}

fn close(session: u64) -> Command {
    Command::sessionless(SESSION_SERVICE, codec::encode(&SessionCommand::Close { session }))
}

#[track_caller]
fn panicked(result: &DeltaResult) -> &Refusal {
    let DeltaResult::Refused(refusal) = result else { panic!("{result:?}") };
    assert_eq!((&*refusal.code, refusal.status), ("panicked", 500));
    assert!(refusal.detail.contains("buggy") && !refusal.detail.contains("a secret"), "{refusal:?}");
    refusal
}

#[test]
fn a_failed_command_changes_nothing_and_its_retry_gets_the_same() {
    for bug in [Bug::Panic, Bug::ChangedRow, Bug::BrokenRule] {
        let mut pair = Pair::new();
        pair.run(&[open(None, None)]);
        let failing = Command { session: 1, sequence: 1, ..add(bug) };
        let results = pair.run(&[add(None), failing.clone(), add(None)]);
        assert_eq!((&results[0], &results[2]), (&reply(1_u64), &reply(2_u64)), "{bug:?}");
        assert_eq!(panicked(&pair.run(&[failing])[0]), panicked(&results[1]));
        assert_eq!((pair.sum(), pair.counts()), (2, vec![("apply", 1)]));
    }
}

#[test]
fn an_endless_loop_fails_and_a_second_one_waits_with_all_later_commands_of_its_sender() {
    for bug in [Bug::ReadLoop, Bug::RangeLoop, Bug::WriteLoop, Bug::EventLoop] {
        let mut pair = Pair::new();
        pair.run(&[open(None, None)]);
        let of_other = Command { session: 1, sequence: 1, ..add(None) };
        let results =
            pair.run(&[add(bug), add(None), envelope::atomic(&[add(bug)], &[]), add(None), of_other]);
        panicked(&results[0]);
        assert_eq!(
            Vec::from_iter(results.iter().map(DeltaResult::is_postponed)),
            [false, false, true, true, false]
        );
        assert!(!results[2].is_withheld_reply());
        assert_eq!(pair.reader().panics_after(0).unwrap()[0].cause, Cause::Runaway, "{bug:?}");
        assert_eq!((pair.sum(), pair.counts()), (2, vec![("apply", 1)]));
    }
}

#[test]
fn many_panics_postpone_only_their_sender() {
    let mut pair = Pair::new();
    pair.run(&[open(None, None)]);
    let of_other = Command { session: 1, sequence: 1, ..add(None) };
    let results = pair.run(&[vec![add(Bug::Panic); 256], vec![add(None), of_other]].concat());
    assert!(results[256].is_postponed());
    assert_eq!((&results[257], pair.counts()), (&reply(1_u64), vec![("apply", 256)]));
}

#[test]
fn an_atomic_batch_with_a_panic_changes_nothing_but_the_count() {
    let mut pair = Pair::new();
    let results = pair.run(&[envelope::atomic(&[add(None), add(Bug::Panic)], &[])]);
    let (index, _) = envelope::split_refusal(panicked(&results[0])).unwrap();
    assert_eq!((index, pair.sum()), (1, 0));
    assert_eq!(
        pair.reader().panics_after(0).unwrap()[0].script,
        "> TIME 1000\n> ATOMIC buggy/add {\"bug\":null} ; buggy/add {\"bug\":\"panic\"}"
    );
}

#[test]
fn a_tick_that_fails_is_skipped_and_rests() {
    let mut pair = Pair::new();
    pair.run(&[arm("tick", Bug::Panic)]);
    for (time, count) in [(1_000, 1), (10_999, 1), (11_000, 2)] {
        pair.time = time;
        pair.run(&[system(SystemCommand::Tick)]);
        assert_eq!((pair.sum(), pair.counts()), (0, vec![("tick", count)]));
        assert!(!pair.reader().ticks_make_progress());
        assert_eq!(pair.reader().next_uptime_deadline(), Ok(Some(1_000 + 10_000 * count)));
    }
}

#[test]
fn a_session_ends_in_each_way_although_session_ended_fails() {
    let mut pair = Pair::new();
    let create = AccessCommand::CreateToken {
        hash: [1; 32],
        name: "ada".to_owned(),
        allow: vec!["buggy=write".parse().unwrap()],
        ttl_ms: None,
    };
    let authority = Authority { certificates: vec![vec![1]], sealed_key: vec![2] };
    pair.run(&[open(None, None), open(None, Some(1_000)), arm("session_ended", Bug::Panic)]);
    pair.run(&[access(AccessCommand::SetAuthority(authority)), access(create)]);
    let principal = pair.reader().principals().unwrap()[0].id;
    let author = Author { principal, checked: pair.reader().permissions() };
    pair.run(&vec![Command { author, ..open(None, None) }; 1_030]);

    pair.run(&[close(1)]);
    pair.run(&[access(AccessCommand::RevokeToken { name: "ada".to_owned() })]);
    assert_eq!(pair.counts(), [("session_ended", 1_025)]);
    // This entry has no dry run, so it must not end the remaining six.
    pair.run(&[system(SystemCommand::Checkpoint)]);
    pair.time += 1_000;
    pair.run(&[system(SystemCommand::Tick)]);
    assert_eq!((pair.sum(), pair.counts()), (0, vec![("session_ended", 1_032)]));
    assert_eq!(pair.reader().session_count(), Ok(0));
}

#[test]
fn a_deadline_that_fails_is_counted_by_one_tick_and_asked_again_later() {
    for (callback, bug) in [("next_deadline", Bug::Panic), ("next_uptime_deadline", Bug::ChangedRow)] {
        let mut pair = Pair::new();
        let due = |pair: &Pair| {
            pair.reader().next_deadline().unwrap().or(pair.reader().next_uptime_deadline().unwrap())
        };
        pair.run(&[add(None), arm(callback, bug)]);
        assert_eq!(due(&pair), Some(1_000));
        pair.run(&[system(SystemCommand::Tick)]);
        assert_eq!((due(&pair), pair.counts()), (Some(11_000), vec![(callback, 1)]));
        pair.time = 11_000;
        pair.run(&[arm(callback, Bug::Refusal), system(SystemCommand::Tick)]);
        assert_eq!((due(&pair), pair.counts()), (None, vec![(callback, 1)]));
    }
}

#[test]
fn a_query_that_meets_a_changed_row_or_never_ends_fails_alone() {
    let mut pair = Pair::new();
    pair.run(&[add(None)]);
    let Err(QueryError::Failed(cause)) = pair.reader().query("buggy", "changed", "") else { panic!() };
    assert!(cause.refusal("buggy").detail.contains("its table sum"), "{cause}");
    assert_eq!(pair.reader().query("buggy", "endless", ""), Err(QueryError::Failed(Cause::Runaway)));
    assert_eq!(pair.sum(), 1);
}

#[test]
fn a_refusal_discards_its_changes_from_version_7_unless_the_service_keeps_them() {
    let version_6 = Versions { cluster: VERSION_6, ..old_build().versions().clone() };
    let mut keeping = Pair::at(mended_build().versions());
    keeping.primary = Replica::new(mended_build(), mended_build().versions());
    for (mut pair, sum) in [(Pair::new(), 0), (Pair::at(&version_6), 1), (keeping, 1)] {
        assert!(
            matches!(&pair.run(&[add(Bug::Refusal)])[0], DeltaResult::Refused(refusal) if refusal.code == "no")
        );
        assert_eq!((pair.sum(), pair.counts()), (sum, vec![]));
    }
}

#[test]
fn a_batch_or_an_idempotency_key_evades_no_count_of_refusals() {
    let mut pair = Pair::at(mended_build().versions());
    pair.primary = Replica::new(mended_build(), mended_build().versions());
    let results = pair.run(&[envelope::atomic(&[add(None), add(Bug::Refusal)], &[])]);
    assert!(matches!(&results[0], DeltaResult::Refused(refusal) if refusal.code == "not_atomic"));
    pair.run(&[
        envelope::atomic(&[add(Bug::Refusal)], &[]),
        envelope::idempotent(&[add(Bug::Refusal)], &[], "key"),
    ]);
    assert_eq!(pair.sum(), 2);
}

#[test]
fn a_loop_in_session_ended_postpones_the_end_of_other_sessions() {
    let mut pair = Pair::new();
    pair.run(&[vec![open(None, Some(1_000)); 3], vec![arm("session_ended", Bug::WriteLoop)]].concat());
    assert!(pair.run(&[close(1), close(2)])[1].is_postponed());
    pair.time += 1_000;
    pair.run(&[system(SystemCommand::Tick)]);
    assert_eq!((pair.reader().session_count(), pair.counts()), (Ok(1), vec![("session_ended", 2)]));
}

#[test]
fn a_service_cannot_catch_its_own_failure() {
    for bug in [Bug::WriteLoop, Bug::EventLoop, Bug::ChangedRow] {
        let command = Command::sessionless("buggy", codec::encode(&Change::Catch { bug }));
        panicked(&Pair::new().run(&[command])[0]);
    }
}

#[test]
fn a_restore_skips_a_session_ended_that_fails() {
    let mut pair = Pair::new();
    pair.run(&[open(None, None), open(None, None), arm("session_ended", Bug::Panic)]);
    let Replica { machine, rows } = &mut pair.follower;
    machine.succeed(rows, Succession::default(), 2_000).unwrap();
    assert_eq!((pair.reader().session_count(), pair.counts()), (Ok(0), vec![("session_ended", 2)]));
}

/// The service's rows cannot be read.
struct BadDisk(MemRows);

impl Rows for BadDisk {
    fn get(&self, key: &[u8]) -> io::Result<Option<Cow<'_, [u8]>>> {
        if key.starts_with(b"buggy\0") { Err(io::Error::other("a bad sector")) } else { self.0.get(key) }
    }

    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, each: &mut EachRow<'_>) -> io::Result<()> {
        self.0.scan(from, to, each)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.0.put(key, value)
    }

    fn put_new(&mut self, key: &[u8], value: &[u8]) {
        self.0.put_new(key, value);
    }

    fn remove(&mut self, key: &[u8]) -> io::Result<()> {
        self.0.remove(key)
    }

    fn hash(&self) -> u128 {
        self.0.hash()
    }
}

#[test]
fn a_panic_after_a_failed_read_hides_no_damage() {
    let Replica { mut machine, rows } = Pair::new().primary;
    let mut rows = BadDisk(rows);
    let halt = machine.propose(&mut rows, Header::default(), [add(Bug::Panic)].iter(), &|| ()).unwrap_err();
    assert!(matches!(halt, Halt::Error(ApplyError::Damage(_))), "{halt}");
    assert!(matches!(machine.reader(&rows).query("buggy", "changed", ""), Err(QueryError::Damage(_))));
}

#[test]
fn finalizing_the_mend_ends_the_record() {
    let mut pair = Pair::new();
    pair.primary = Replica::new(mended_build(), old_build().versions());
    panicked(&pair.run(&[add(Bug::Panic)])[0]);
    pair.run(&[system(SystemCommand::Finalize(mended_build().versions().clone()))]);
    assert_eq!((pair.run(&[add(Bug::Panic)]), pair.counts()), (vec![reply(1_u64)], vec![]));
}

#[test]
fn a_shortened_entry_keeps_its_marks() {
    let mut pair = Pair::new();
    let entry = pair.propose(&[add(None), add(Bug::Panic), add(Bug::Panic)]);
    panicked(&pair.follower.apply(&shorten_entry(&entry, 2).unwrap()).unwrap()[1].result);
}

#[test]
fn a_failure_without_a_mark_halts_the_replica_and_is_no_damage() {
    for bug in [Bug::Panic, Bug::ChangedRow] {
        let halt = Pair::new().follower.apply(&encode_entry(0, &[add(bug)])).unwrap_err();
        assert!(matches!(&halt, Halt::Panic(panic) if panic.during == "the command add"), "{halt}");
    }
}

#[test]
fn a_halted_replica_tells_each_reader_why() {
    for entry in
        [encode_entry(0, &[add(Bug::Panic)]), encode_entry(0, &[add(Bug::ChangedRow)]), "no entry".into()]
    {
        let mut replica = Pair::new().follower;
        let halt = replica.apply(&entry).unwrap_err();
        let unusable = replica.machine.usable().unwrap_err().to_string();
        assert!(unusable.ends_with(&halt.to_string()), "{unusable}");
    }
}

#[test]
fn only_entries_that_can_reach_a_service_with_a_dry_run_have_one() {
    let has_dry_run =
        |pair: &mut Pair, command| EntryReader::new(&pair.propose(&[command])).unwrap().dry_run().is_some();
    assert!(has_dry_run(&mut Pair::new(), add(None)) && !has_dry_run(&mut Pair::new(), open(None, None)));
    let version_6 = Versions { cluster: VERSION_6, ..old_build().versions().clone() };
    assert!(!has_dry_run(&mut Pair::at(&version_6), add(None)));
    let primary = Replica::new(Registry::new().with(Buggy::<1, false>), old_build().versions());
    let mut opted_out = Pair { primary, ..Pair::new() };
    assert!(!has_dry_run(&mut opted_out, add(None)) && !has_dry_run(&mut opted_out, close(1)));
}

#[test]
fn an_entry_behind_one_that_was_not_logged_is_void() {
    let mut pair = Pair::new();
    let _lost = pair.propose(&[add(None)]);
    // It passes after the lost entry, and would panic without it.
    let second = pair.propose(&[add(None), add(Bug::PanicAtMultiple(2))]);
    assert!(is_void(&pair.commit(&second)));
    let results = pair.run(&[add(None), add(Bug::PanicAtMultiple(2))]);
    panicked(&results[1]);
    assert_eq!(pair.sum(), 1);
}

/// Whether a call panics depends on all earlier ones, so a fork that differs from the log halts a replica.
#[test]
fn the_fork_follows_the_log_through_any_pipeline() {
    let mut state = 7_u64;
    let mut random = move |below: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    let mut pair = Pair::new();
    let limit = SystemCommand::Set { name: "max-state-size".to_owned(), value: "64MiB".to_owned() };
    pair.run(&[arm("session_ended", Bug::PanicAtMultiple(3)), arm("tick", Bug::PanicAtMultiple(5))]);
    let mut in_flight = std::collections::VecDeque::new();
    let mut voids = 0;
    for round in 0..3_000 {
        pair.time += random(500);
        let session =
            pair.reader().session_ids(None, 0, 4).unwrap().get(random(4) as usize).copied().unwrap_or(0);
        let commands = (0..=random(4)).map(|_| match random(12) {
            _ if round == 1_500 => system(limit.clone()),
            0 => open(None, Some(5_000)),
            1 => close(session),
            2 => system(SystemCommand::Tick),
            3 => add(Bug::Refusal),
            4 => envelope::atomic(&[add(None), add(Bug::PanicAtMultiple(4))], &[]),
            5 | 6 => add(None),
            _ => Command {
                session,
                sequence: round + random(5),
                acked: round / 2,
                ..add(Bug::PanicAtMultiple(3))
            },
        });
        let commands = Vec::from_iter(commands);
        in_flight.push_back(pair.propose(&commands));
        if random(50) == 0 {
            let lost = in_flight.remove(random(in_flight.len() as u64) as usize).unwrap();
            if random(2) == 0 {
                pair.primary.machine.withdraw(&lost);
            }
        }
        let kept = random(16) as usize;
        while in_flight.len() > kept {
            voids += u64::from(is_void(&pair.commit(&in_flight.pop_front().unwrap())));
        }
        if random(20) == 0 {
            assert_eq!(pair.primary.hash(), pair.follower.hash());
        }
    }
    assert!((1..600).contains(&voids) && pair.sum() > 1_000, "{voids} void entries, sum {}", pair.sum());
    assert_eq!(Vec::from_iter(pair.counts().iter().map(|it| it.0)), ["apply", "session_ended", "tick"]);
}
