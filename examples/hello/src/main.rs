use quorate::{Context, QueryContext, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Serialize};

/// Counts how often each name was greeted.
struct Hello;

const VISITS: Table<String, u64> = Table::new("visits");

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    Greet { name: String },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Query {
    Visits { name: String },
}

impl Service for Hello {
    const NAME: &'static str = "hello";
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    fn apply(&self, tables: &mut Tables, _: &mut Context, command: Command) -> Result<u64, Refusal> {
        let Command::Greet { name } = command;
        let visits = tables.get(&VISITS, &name).unwrap_or(0) + 1;
        tables.put(&VISITS, &name, &visits);
        Ok(visits)
    }

    fn query(&self, view: &View, _: &QueryContext, query: Query) -> Result<u64, Refusal> {
        let Query::Visits { name } = query;
        Ok(view.get(&VISITS, &name).unwrap_or(0))
    }
}

fn main() -> std::process::ExitCode {
    quorate::cli::run_with(std::env::args_os(), quorate::services::registry().with(Hello))
}
