//! A program whose service writes before it refuses. `tests/it/pins/record-archive.sh` records its commands,
//! and a test replays them, so what `apply` does here must never change.

use std::process::ExitCode;

use quorate::{Context, QueryContext, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Serialize};

/// Admits each name once.
struct Turnstile;

/// How often each name has tried to enter.
const ATTEMPTS: Table<String, u64> = Table::new("attempts");

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    Enter { name: String },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Query {
    Attempts { name: String },
}

impl Service for Turnstile {
    const NAME: &'static str = "turnstile";
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: Command) -> Result<u64, Refusal> {
        let Command::Enter { name } = command;
        let attempts = tables.get(&ATTEMPTS, &name).unwrap_or(0) + 1;
        tables.put(&ATTEMPTS, &name, &attempts);
        context.emit(&name, &attempts);
        if attempts > 1 { Err(Refusal::of("entered")) } else { Ok(attempts) }
    }

    fn query(&self, view: &View, _: &QueryContext, query: Query) -> Result<u64, Refusal> {
        let Query::Attempts { name } = query;
        Ok(view.get(&ATTEMPTS, &name).unwrap_or(0))
    }

    fn refusal_text(&self, _: &str) -> Option<&'static str> {
        Some("that name has entered before")
    }
}

fn main() -> ExitCode {
    quorate::cli::run_with(std::env::args_os(), quorate::services::registry().with(Turnstile))
}
