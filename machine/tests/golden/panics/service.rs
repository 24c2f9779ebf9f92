//! A service with a bug of each kind.

use std::ops::{Bound::Unbounded, ControlFlow};
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_service::{Context, Millis, QueryContext, Readable, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Serialize};

const SUM: Table<(), u64> = Table::new("sum");
/// The same table, as a later build has changed it.
const CHANGED_SUM: Table<(), (u64, u64)> = Table::new("sum");
const FILLER: Table<u64, String> = Table::new("filler");
/// The bug that each callback runs into, by its name.
const ARMED: Table<String, Bug> = Table::new("armed");

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Bug {
    Panic,
    /// Panics if the sum is a multiple of this.
    PanicAtMultiple(u64),
    ReadLoop,
    RangeLoop,
    WriteLoop,
    EventLoop,
    ChangedRow,
    BrokenRule,
    Refusal,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    /// Adds 1 and publishes the sum. Then it runs into the bug.
    Add {
        bug: Option<Bug>,
    },
    Arm {
        callback: String,
        bug: Bug,
    },
    /// Like `Add`, but it hides any panic.
    Catch {
        bug: Bug,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Query {
    Sum,
    Changed,
    Endless,
}

/// From version 2 on, it has no bugs, and counts its refusals.
pub(super) struct Buggy<const VERSION: u32, const DRY_RUN: bool = true>;

fn sum(tables: &impl Readable) -> u64 {
    tables.get(&SUM, &()).unwrap_or(0)
}

fn read_with(tables: &impl Readable, bug: Option<Bug>) {
    match bug {
        Some(Bug::Panic) => panic!("a secret"),
        Some(Bug::PanicAtMultiple(factor)) => assert!(!sum(tables).is_multiple_of(factor)),
        Some(Bug::ReadLoop) => while tables.get(&FILLER, &u64::MAX).is_none() {},
        Some(Bug::RangeLoop) => loop {
            tables.range(&SUM, (Unbounded, Unbounded), |(), _| ControlFlow::Continue(()));
        },
        Some(Bug::ChangedRow) => assert!(tables.get(&CHANGED_SUM, &()).is_some(), "the sum exists"),
        _ => {}
    }
}

fn add(tables: &mut Tables, context: &mut Context, bug: Option<Bug>) -> Result<u64, Refusal> {
    let sum = sum(tables) + 1;
    tables.put(&SUM, &(), &sum);
    context.emit("sum", &sum);
    let text = || "x".repeat(60_000);
    match bug {
        Some(Bug::Refusal) => return Err(Refusal::of("no")),
        _ if context.version() >= 2 => {}
        Some(Bug::WriteLoop) => tables.all_or_nothing(context, |tables, _| {
            (0..u64::MAX).for_each(|key| tables.put(&FILLER, &key, &text()));
            Ok::<_, Refusal>(())
        })?,
        Some(Bug::EventLoop) => loop {
            context.emit(text(), &0);
        },
        Some(Bug::BrokenRule) => tables.check(false, "a rule"),
        bug => read_with(tables, bug),
    }
    Ok(sum)
}

fn armed(tables: &impl Readable, callback: &str) -> Option<Bug> {
    tables.get(&ARMED, &callback.to_owned())
}

fn add_if_armed(tables: &mut Tables, context: &mut Context, callback: &str) {
    if let Some(bug) = armed(tables, callback) {
        _ = add(tables, context, Some(bug));
    }
}

impl<const VERSION: u32, const DRY_RUN: bool> Service for Buggy<VERSION, DRY_RUN> {
    const NAME: &'static str = "buggy";
    const VERSION: u32 = VERSION;
    const DRY_RUN: bool = DRY_RUN;
    type Command = Change;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: Change) -> Result<u64, Refusal> {
        match command {
            Change::Add { bug } => add(tables, context, bug),
            Change::Catch { bug } => {
                catch_unwind(AssertUnwindSafe(|| add(tables, context, Some(bug)))).unwrap_or(Ok(0))
            }
            Change::Arm { callback, bug } => {
                tables.put(&ARMED, &callback, &bug);
                Ok(0)
            }
        }
    }

    fn refusal_keeps_changes(&self, version: u32) -> bool {
        version >= 2
    }

    fn tick(&self, tables: &mut Tables, context: &mut Context) {
        add_if_armed(tables, context, "tick");
    }

    fn session_ended(&self, tables: &mut Tables, context: &mut Context) {
        add_if_armed(tables, context, "session_ended");
    }

    fn next_deadline(&self, view: &View) -> Option<Millis> {
        read_with(view, armed(view, "next_deadline"));
        None
    }

    fn next_uptime_deadline(&self, view: &View) -> Option<Millis> {
        read_with(view, armed(view, "next_uptime_deadline"));
        None
    }

    fn query(&self, view: &View, _: &QueryContext, query: Query) -> Result<u64, Refusal> {
        match query {
            Query::Sum => {}
            Query::Changed => read_with(view, Some(Bug::ChangedRow)),
            Query::Endless => read_with(view, Some(Bug::RangeLoop)),
        }
        Ok(sum(view))
    }
}
