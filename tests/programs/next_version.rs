//! A test build that stands for the next release. The scripts in `scripts/scenarios/` run it.
//!
//! It supports the next cluster version, its counters behave differently, and it has a new service.

use std::process::ExitCode;
use std::sync::OnceLock;

use quorate::services::counter::Counter;
use quorate::{Context, QueryContext, Refusal, Registry, Service, Table, Tables, View};
use serde::{Deserialize, Serialize};

/// Counters that also record their last change, and that word their refusals differently.
struct NextCounter;

const LAST_CHANGE: Table<(), u64> = Table::new("last_change");

impl Service for NextCounter {
    const NAME: &'static str = Counter::NAME;
    const VERSION: u32 = Counter::VERSION + 1;
    type Command = <Counter as Service>::Command;
    type Reply = <Counter as Service>::Reply;
    type Query = <Counter as Service>::Query;
    type Answer = <Counter as Service>::Answer;

    fn apply(
        &self,
        tables: &mut Tables,
        context: &mut Context,
        command: Self::Command,
    ) -> Result<Self::Reply, Refusal> {
        let reply = Counter.apply(tables, context, command)?;
        if context.version() >= Self::VERSION {
            tables.put(&LAST_CHANGE, &(), &context.revision());
        }
        Ok(reply)
    }

    fn query(
        &self,
        view: &View,
        context: &QueryContext,
        query: Self::Query,
    ) -> Result<Self::Answer, Refusal> {
        Counter.query(view, context, query)
    }

    fn refusal_text(&self, _: &str) -> Option<&'static str> {
        Some("a reworded text")
    }
}

/// A service that the release does not have.
struct Novelty;

const VALUE: Table<(), u32> = Table::new("value");
static LEAKED: OnceLock<Vec<u8>> = OnceLock::new();

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    /// Stores the cluster version.
    Touch {},
    /// Stores the process id, unless `MENDED` is set. This bug gives each replica another state, for `quorate
    /// doctor` to find.
    Diverge {},
    /// Fills this much memory, once in each process.
    Leak { mib: usize },
}

impl Service for Novelty {
    const NAME: &'static str = "novelty";
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: Command) -> Result<(), Refusal> {
        let value = match command {
            Command::Touch {} => context.cluster_version(),
            Command::Diverge {} if std::env::var_os("MENDED").is_some() => 0,
            Command::Diverge {} => std::process::id(),
            Command::Leak { mib } => {
                LEAKED.get_or_init(|| vec![1; mib << 20]);
                0
            }
        };
        tables.put(&VALUE, &(), &value);
        Ok(())
    }

    fn query(&self, _: &View, _: &QueryContext, (): ()) -> Result<(), Refusal> {
        Ok(())
    }
}

fn main() -> ExitCode {
    let released = quorate::services::registry();
    let others = released.iter().filter(|service| service.name() != Counter::NAME).cloned();
    let registry = others.fold(Registry::new().with(NextCounter), Registry::with_shared);
    quorate::cli::run_with(std::env::args_os(), registry.with(Novelty).with_next_version())
}
