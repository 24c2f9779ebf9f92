//! A program whose service has bugs that a dry run finds, for tests/linked/panics.rs and `drill.sh --buggy`.
//! With the variable `MENDED`, it stands for the next build, whose version 2 has none.

use std::process::ExitCode;

use quorate::{Context, Millis, QueryContext, Readable, Refusal, Service, Table, Tables, View};
use quorate_service::Names;
use serde::{Deserialize, Serialize};

/// As in the stock program, for which the hard drill's limits on memory are set.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Counts by name.
struct Buggy<const VERSION: u32>;

const COUNTS: Table<String, u64> = Table::new("counts");
/// The same table, as a careless build has changed it.
const CHANGED: Table<String, Changed> = Table::new("counts");
/// While the count with this name exists, all other callbacks panic.
const TRIPWIRE: &str = "tripwire";
/// While this one exists, `session_ended` loops.
const SNARE: &str = "snare";

#[derive(Deserialize)]
struct Changed {
    _count: u64,
    #[serde(default)]
    _note: String,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Bug {
    Panic,
    Loop,
    ChangedRow,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// As a command, it adds 1 before it runs into the bug.
    Count { name: String, bug: Option<Bug> },
}

fn count(tables: &impl Readable, name: &String, bug: Option<Bug>) -> u64 {
    match bug {
        Some(Bug::Panic) => panic!("a sown bug"),
        Some(Bug::Loop) => while tables.get(&COUNTS, name) != Some(u64::MAX) {},
        Some(Bug::ChangedRow) => drop(tables.get(&CHANGED, name)),
        None => {}
    }
    tables.get(&COUNTS, name).unwrap_or(0)
}

fn trip(tables: &impl Readable) {
    assert!(count(tables, &TRIPWIRE.to_owned(), None) == 0, "a sown bug");
}

impl<const VERSION: u32> Service for Buggy<VERSION> {
    const NAME: &'static str = "buggy";
    const VERSION: u32 = VERSION;
    type Command = Request;
    type Reply = u64;
    type Query = Request;
    type Answer = u64;

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: Request) -> Result<u64, Refusal> {
        let Request::Count { name, bug } = command;
        tables.put(&COUNTS, &name, &(count(tables, &name, None) + 1));
        if context.version() >= 2 && bug.is_some() {
            return Err(Refusal::of("mended"));
        }
        Ok(count(tables, &name, bug))
    }

    fn query(&self, view: &View, _: &QueryContext, query: Request) -> Result<u64, Refusal> {
        let Request::Count { name, bug } = query;
        Ok(count(view, &name, bug))
    }

    fn tick(&self, tables: &mut Tables, context: &mut Context) {
        if context.version() == 1 {
            trip(tables);
        }
    }

    fn session_ended(&self, tables: &mut Tables, context: &mut Context) {
        if context.version() == 1 && count(tables, &SNARE.to_owned(), None) > 0 {
            (0..u64::MAX).for_each(|_| tables.put(&COUNTS, &"x".repeat(10_000), &0));
        }
        self.tick(tables, context);
    }

    fn next_deadline(&self, view: &View) -> Option<Millis> {
        // A deadline is no part of the state, so its mend needs no new version.
        if VERSION == 1 {
            trip(view);
        }
        None
    }

    fn command_names<'a>(&self, Request::Count { name, .. }: &'a Request) -> Names<'a> {
        Names::Prefix(name)
    }

    fn query_names<'a>(&self, query: &'a Request) -> Names<'a> {
        self.command_names(query)
    }

    fn refusal_text(&self, _: &str) -> Option<&'static str> {
        Some("that bug is mended")
    }
}

fn main() -> ExitCode {
    let stock = quorate::services::registry();
    let is_mended = std::env::var_os("MENDED").is_some();
    quorate::cli::run_with(
        std::env::args_os(),
        if is_mended { stock.with(Buggy::<2>) } else { stock.with(Buggy::<1>) },
    )
}
