//! A program whose service uses each callback, and can fail in each. `tests/it/pins/record-service.sh` records its
//! calls, and a test replays them, so what the callbacks do here must never change.

use std::ops::Bound::Unbounded;
use std::ops::ControlFlow;
use std::process::ExitCode;

use quorate::{Context, Millis, QueryContext, Readable, Refusal, Service, Table, Tables, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Keeps coats until their time is up or their session ends, and then moves them to the lost property.
struct Cloakroom;

const COATS: Table<String, Coat> = Table::new("coats");
/// The same table with another type, so that its rows do not decode.
const MISREAD: Table<String, (Coat, String)> = Table::new("coats");
/// The id of the call that has moved each coat here.
const LOST: Table<String, u64> = Table::new("lost");

#[derive(Serialize, Deserialize)]
struct Coat {
    ticket: u64,
    until: Millis,
    session: u64,
    bug: Option<Bug>,
}

/// Where a coat makes the service fail. Each call that can write does so before it fails.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Bug {
    Panic,
    Loop,
    ChangedRow,
    Tick,
    SessionEnded,
    NextDeadline,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    /// Replies with a new ticket.
    Deposit { name: String, keep_ms: Millis, bug: Option<Bug> },
    /// Replies with the coat's ticket.
    Collect { name: String },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Query {
    List {},
}

/// The names, each with its id.
#[derive(Serialize, Deserialize)]
struct Inventory {
    coats: Vec<(String, u64)>,
    lost: Vec<(String, u64)>,
}

fn rows<V: DeserializeOwned>(tables: &impl Readable, table: &Table<String, V>) -> Vec<(String, V)> {
    let mut rows = Vec::new();
    tables.range(table, (Unbounded, Unbounded), |name, value| {
        rows.push((name, value));
        ControlFlow::Continue(())
    });
    rows
}

fn deposit(tables: &mut Tables, context: &mut Context, name: &String, coat: &Coat) -> Result<u64, Refusal> {
    let is_taken = tables.get(&COATS, name).is_some();
    tables.put(&COATS, name, coat);
    context.emit(name, &coat.ticket);
    match coat.bug {
        Some(Bug::Panic) => panic!("a sown bug"),
        Some(Bug::Loop) => while tables.get(&COATS, name).is_some() {},
        Some(Bug::ChangedRow) => drop(tables.get(&MISREAD, name)),
        Some(Bug::Tick | Bug::SessionEnded | Bug::NextDeadline) | None => {}
    }
    if is_taken { Err(Refusal::of("taken").with("name", name)) } else { Ok(coat.ticket) }
}

fn lose(tables: &mut Tables, context: &mut Context, name: &String) {
    let id = context.new_id();
    tables.remove(&COATS, name);
    tables.put(&LOST, name, &id);
    context.emit(name, &id);
}

impl Service for Cloakroom {
    const NAME: &'static str = "cloakroom";
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = Inventory;

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: Command) -> Result<u64, Refusal> {
        match command {
            Command::Deposit { name, keep_ms, bug } => {
                let until = context.time() + keep_ms;
                let coat = Coat { ticket: context.new_id(), until, session: context.session(), bug };
                deposit(tables, context, &name, &coat)
            }
            Command::Collect { name } => {
                let coat = tables.get(&COATS, &name).ok_or_else(|| Refusal::of("unknown"))?;
                tables.remove(&COATS, &name);
                Ok(coat.ticket)
            }
        }
    }

    fn query(&self, view: &View, _: &QueryContext, Query::List {}: Query) -> Result<Inventory, Refusal> {
        let coats = rows(view, &COATS).into_iter().map(|(name, coat)| (name, coat.ticket)).collect();
        Ok(Inventory { coats, lost: rows(view, &LOST) })
    }

    fn tick(&self, tables: &mut Tables, context: &mut Context) {
        for (name, coat) in rows(tables, &COATS) {
            if coat.until <= context.time() {
                lose(tables, context, &name);
                assert!(coat.bug != Some(Bug::Tick), "a sown bug");
            }
        }
    }

    fn session_ended(&self, tables: &mut Tables, context: &mut Context) {
        for (name, coat) in rows(tables, &COATS) {
            if coat.session == context.session() {
                lose(tables, context, &name);
                assert!(coat.bug != Some(Bug::SessionEnded), "a sown bug");
            }
        }
    }

    fn next_deadline(&self, view: &View) -> Option<Millis> {
        let coats = rows(view, &COATS);
        assert!(coats.iter().all(|(_, coat)| coat.bug != Some(Bug::NextDeadline)), "a sown bug");
        coats.iter().map(|(_, coat)| coat.until).min()
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        match key {
            "taken" => Some("there is a coat of {name} already"),
            "unknown" => Some("there is no such coat"),
            _ => None,
        }
    }
}

fn main() -> ExitCode {
    quorate::cli::run_with(std::env::args_os(), quorate::services::registry().with(Cloakroom))
}
