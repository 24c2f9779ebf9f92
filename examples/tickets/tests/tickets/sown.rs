//! Sows bugs into a copy of the service. The random test must find each, and name the rule that it breaks.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Bound::Unbounded, ControlFlow};
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use quorate_service::{Context, QueryContext, Readable, Refusal, Service, Table, Tables, View};
use quorate_testing::proptest::prelude::*;
use quorate_testing::{Failure, RandomTest, Registry, Rule, Script};
use serde::{Deserialize, Serialize};
use tickets::{Command, Query, Ticket, Tickets};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    None,
    PanicInApply,
    PanicInTick,
    PanicInQuery,
    /// Version 2 mends the panic in `apply`.
    PanicAtVersion1,
    WallClock,
    WallClockInSeconds,
    RandomNumber,
    HashMapOrder,
    StateInField,
    StateInStatic,
    WriteBeforeRefusal,
    ReorderedRow,
    /// Refuses an empty name from this version on.
    RefusesFrom(u32),
    CallsTheLast,
    PanicAfterUpgrade,
}

/// `Tickets`, with a row of two fields and a tick.
struct Sown<const VERSION: u32> {
    bug: Bug,
    last: Mutex<BTreeMap<String, u64>>,
}

#[derive(Serialize, Deserialize)]
struct Waiter {
    who: String,
    since: u64,
}

#[derive(Serialize, Deserialize)]
struct ReorderedWaiter {
    since: u64,
    who: String,
}

const WAITING: Table<(String, u64), Waiter> = Table::new("waiting");
const REORDERED: Table<(String, u64), ReorderedWaiter> = Table::new("waiting");
const LAST: Table<String, u64> = Table::new("last");
const MISSES: Table<String, u64> = Table::new("misses");
/// The mean number of people at the desks that have been used.
const LOAD: Table<(), u64> = Table::new("load");
/// The number of tickets that each desk gave out in the version 2.
const ISSUED: Table<String, u64> = Table::new("issued");

impl<const VERSION: u32> Sown<VERSION> {
    fn new(bug: Bug) -> Self {
        Self { bug, last: Mutex::default() }
    }

    fn waiting(&self, tables: &impl Readable, desk: &str) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        let mut note = |(at, number): (String, u64), who| {
            tickets.extend((at == desk).then_some(Ticket { number, who }));
            ControlFlow::Continue(())
        };
        match self.bug {
            Bug::ReorderedRow => {
                tables.range(&REORDERED, (Unbounded, Unbounded), |key, row| note(key, row.who))
            }
            _ => tables.range(&WAITING, (Unbounded, Unbounded), |key, row| note(key, row.who)),
        }
        tickets
    }

    fn take(
        &self,
        tables: &mut Tables,
        context: &Context,
        desk: String,
        who: String,
    ) -> Result<Ticket, Refusal> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        if matches!(self.bug, Bug::RefusesFrom(version) if context.version() >= version) && who.is_empty() {
            return Err(Refusal::of("nobody_waits").with("desk", &desk));
        }
        let number = match self.bug {
            Bug::StateInField => {
                *self.last.lock().unwrap().entry(desk.clone()).and_modify(|it| *it += 1).or_insert(1)
            }
            _ => tables.get(&LAST, &desk).unwrap_or(0) + 1,
        };
        if self.bug == Bug::PanicAfterUpgrade && context.version() >= 2 {
            let issued =
                if number == 1 { 0 } else { tables.get(&ISSUED, &desk).expect("a desk in use has a count") };
            tables.put(&ISSUED, &desk, &(issued + 1));
        }
        let wall_clock = || SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let since = match self.bug {
            Bug::WallClock => wall_clock().as_millis() as u64,
            Bug::WallClockInSeconds => wall_clock().as_secs(),
            Bug::RandomNumber => context.time() + rand::random_range(0..2),
            Bug::StateInStatic => COUNT.fetch_add(1, Ordering::Relaxed),
            _ => context.time(),
        };
        tables.put(&LAST, &desk, &number);
        let ticket = Ticket { number, who: who.clone() };
        match self.bug {
            Bug::ReorderedRow => tables.put(&REORDERED, &(desk, number), &ReorderedWaiter { since, who }),
            _ => tables.put(&WAITING, &(desk, number), &Waiter { who, since }),
        }
        Ok(ticket)
    }

    fn call(&self, tables: &mut Tables, context: &mut Context, desk: String) -> Result<Ticket, Refusal> {
        let mut waiting = self.waiting(tables, &desk);
        let next = match self.bug {
            Bug::HashMapOrder => {
                HashMap::<_, _>::from_iter(waiting.into_iter().map(|it| (it.number, it))).into_values().next()
            }
            Bug::CallsTheLast => waiting.pop(),
            _ => waiting.into_iter().next(),
        };
        if self.bug == Bug::WriteBeforeRefusal && next.is_none() {
            tables.put(&MISSES, &desk, &1);
        }
        let ticket = next.ok_or_else(|| Refusal::of("nobody_waits").with("desk", &desk))?;
        if self.bug == Bug::PanicInApply || (self.bug == Bug::PanicAtVersion1 && context.version() == 1) {
            context.emit("display", &ticket.who.chars().next().expect("a name has an initial"));
        }
        tables.remove(&WAITING, &(desk.clone(), ticket.number));
        context.emit(&desk, &ticket);
        Ok(ticket)
    }
}

impl<const VERSION: u32> Service for Sown<VERSION> {
    const NAME: &'static str = Tickets::NAME;
    const VERSION: u32 = VERSION;
    type Command = Command;
    type Reply = Ticket;
    type Query = Query;
    type Answer = Ticket;

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: Command) -> Result<Ticket, Refusal> {
        match command {
            Command::Take { desk, who } => self.take(tables, context, desk, who),
            Command::Call { desk } => self.call(tables, context, desk),
        }
    }

    fn tick(&self, tables: &mut Tables, _: &mut Context) {
        let Some(issued) = tables.get(&LAST, &"visa".to_owned()) else { return };
        let waiting = self.waiting(tables, "visa").len() as u64;
        tables.put(&LOAD, &(), &(issued / if self.bug == Bug::PanicInTick { waiting } else { waiting + 1 }));
    }

    fn query(&self, view: &View, _: &QueryContext, query: Query) -> Result<Ticket, Refusal> {
        let Query::Show { desk, number } = query;
        let found = self.waiting(view, &desk).into_iter().find(|ticket| ticket.number == number);
        let was_issued = (1..=view.get(&LAST, &desk).unwrap_or(0)).contains(&number);
        if self.bug == Bug::PanicInQuery && was_issued {
            return Ok(found.expect("an issued ticket waits"));
        }
        found.ok_or_else(|| Refusal::new("not_found", "it does not wait"))
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        Tickets.refusal_text(key)
    }
}

fn test_of<const VERSION: u32>(bug: Bug) -> RandomTest<Sown<VERSION>> {
    let commands = prop_oneof![
        ("visa|tax", "[a<$]?").prop_map(|(desk, who)| Command::Take { desk, who }),
        "visa|tax".prop_map(|desk| Command::Call { desk }),
    ];
    let queries = ("visa|tax", 0..5_u64).prop_map(|(desk, number)| Query::Show { desk, number });
    RandomTest::new(move || Sown::new(bug), commands).queries(queries)
}

/// Returns the failure, which must be for this rule, and have at most this many commands and queries.
fn find<S: Service>(test: RandomTest<S>, rule: Rule, requests: usize) -> Failure {
    let failure = test.search().expect_err("the bug is found");
    println!("{failure}");
    assert_eq!(failure.rule, rule);
    assert!(failure.script.matches("> POST").count() + failure.script.matches("> GET").count() <= requests);
    failure
}

/// Runs the failure's script, and returns the message of its panic.
fn replay<const VERSION: u32>(bug: Bug, failure: &Failure) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &failure.script).unwrap();
    let run = || Script::run(Registry::new().with(Sown::<VERSION>::new(bug)), file.path());
    let panic = catch_unwind(run).expect_err("the script shows the bug");
    panic
        .downcast::<String>()
        .map_or_else(|other| other.downcast_ref::<&str>().unwrap().to_string(), |text| *text)
}

const RECORDINGS: &str = "tests/sown-recordings";

#[test]
fn the_copy_without_a_bug_passes() {
    test_of::<1>(Bug::None).recordings(RECORDINGS).run();
}

#[test]
fn a_panic_is_found_and_its_script_repeats_it() {
    for (bug, requests, place, message) in [
        (Bug::PanicInApply, 2, "in the command call", "a name has an initial"),
        (Bug::PanicInTick, 2, "in tick", "divide by zero"),
        (Bug::PanicInQuery, 3, "in a query", "an issued ticket waits"),
    ] {
        let failure = find(test_of::<1>(bug), Rule::NeverPanic, requests);
        assert!([place, message, "sown.rs"].iter().all(|part| failure.detail.contains(part)), "{bug:?}");
        assert!(replay::<1>(bug, &failure).contains(message), "{bug:?}");
        let again = test_of::<1>(bug).seeds(failure.seed..=failure.seed).search().unwrap_err();
        assert_eq!(again.script, failure.script);
    }
}

#[test]
fn a_mended_build_may_keep_the_panic_for_the_old_version() {
    find(test_of::<1>(Bug::PanicAtVersion1), Rule::NeverPanic, 2);
    test_of::<2>(Bug::PanicAtVersion1).run();
}

#[test]
fn a_query_that_panics_in_the_invariant_is_no_broken_invariant() {
    let test = test_of::<1>(Bug::PanicInQuery)
        .queries(Just(0).prop_map(|number| Query::Show { desk: String::new(), number }))
        .invariant(|state| drop(state.ask(Query::Show { desk: "visa".to_owned(), number: 1 })));
    assert!(find(test, Rule::NeverPanic, 3).script.ends_with("> GET tickets/show?desk=visa&number=1\n---\n"));
}

#[test]
fn a_wall_clock_is_found() {
    find(test_of::<1>(Bug::WallClock), Rule::Deterministic, 1);
    find(test_of::<1>(Bug::WallClockInSeconds), Rule::Deterministic, 1);
}

#[test]
fn a_random_number_is_found() {
    find(test_of::<1>(Bug::RandomNumber), Rule::Deterministic, 1);
}

#[test]
fn the_order_of_a_hash_map_is_found() {
    find(test_of::<1>(Bug::HashMapOrder), Rule::Deterministic, 8);
}

#[test]
fn state_outside_the_tables_is_found() {
    assert!(find(test_of::<1>(Bug::StateInField), Rule::StateInTables, 2).script.contains("> SNAPSHOT"));
    find(test_of::<1>(Bug::StateInStatic), Rule::Deterministic, 1);
}

#[test]
fn a_write_before_a_refusal_is_discarded_but_not_in_a_recording_of_cluster_version_6() {
    let test = || {
        test_of::<1>(Bug::WriteBeforeRefusal)
            .invariant(|state| assert_eq!(state.view(|view| view.get(&MISSES, &"visa".to_owned())), None))
    };
    test().run();
    assert_eq!(test().recordings(RECORDINGS).search().unwrap_err().rule, Rule::Invariant);
}

#[test]
fn a_reordered_field_of_a_row_is_found() {
    find(test_of::<1>(Bug::ReorderedRow).recordings(RECORDINGS), Rule::SameFormat, 1);
}

#[test]
fn other_behaviour_needs_a_new_version_and_its_check() {
    find(test_of::<1>(Bug::RefusesFrom(1)).recordings(RECORDINGS), Rule::NewVersion, 2);
    find(test_of::<2>(Bug::RefusesFrom(1)).recordings(RECORDINGS), Rule::NewVersion, 2);
    test_of::<2>(Bug::RefusesFrom(2)).recordings(RECORDINGS).run();
}

#[test]
fn a_bug_that_needs_the_rows_of_an_older_version_is_found() {
    let failure = find(test_of::<2>(Bug::PanicAfterUpgrade), Rule::NeverPanic, 2);
    assert!(replay::<2>(Bug::PanicAfterUpgrade, &failure).contains("a desk in use has a count"));
}

#[test]
fn a_broken_invariant_is_found() {
    let test = test_of::<1>(Bug::CallsTheLast).invariant(|state| {
        assert!(state.events::<Ticket>("visa").first().is_none_or(|ticket| ticket.number == 1));
    });
    find(test, Rule::Invariant, 3);
}

#[test]
#[should_panic(expected = "v1.jsonl: EOF while parsing")]
fn a_damaged_recording_is_named() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("v1.jsonl"), "{").unwrap();
    test_of::<1>(Bug::None).seeds(1..=1).recordings(dir.path()).run();
}
