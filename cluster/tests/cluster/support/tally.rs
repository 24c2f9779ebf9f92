//! A small service for the tests. It keeps a number for each key.

use quorate_cluster::error::{Code, NodeError};
use quorate_cluster::node::{Node, ReadLevel};
use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_service::codec;
use quorate_service::tables::{Table, Tables, View};
use quorate_service::{Context, Millis, QueryContext, Refusal, Service};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{eventually, within};

const NUMBERS: Table<String, u64> = Table::new("numbers");
const TEXTS: Table<String, String> = Table::new("texts");
/// The uptime from which ticks take steps, and the number of steps that are left.
const PLAN: Table<(), (Millis, u64)> = Table::new("plan");

/// The key that counts the steps of ticks.
pub(crate) const STEPS: &str = "steps";
/// A text under a key with this prefix passes a full disk, as the result of a job does.
pub(crate) const RESULT: &str = "result";
/// A plan with this many steps stays due, but ticks take none of them.
pub(crate) const STUCK: u64 = u64::MAX;

pub(crate) struct Tally;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TallyCommand {
    /// Adds one.
    Add { key: String },
    /// Stores a text, to make the state large.
    Put { key: String, text: String },
    /// Panics, like a service with a bug.
    Panic,
    /// Plans work for ticks, each of which takes one step. It passes overload.
    Plan { steps: u64, after_ms: Millis },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TallyQuery {
    Get { key: String },
}

impl Service for Tally {
    const NAME: &'static str = "tally";
    type Command = TallyCommand;
    type Reply = u64;
    type Query = TallyQuery;
    type Answer = u64;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: TallyCommand,
    ) -> Result<u64, Refusal> {
        match command {
            TallyCommand::Add { key } => Ok(count(tables, &key)),
            TallyCommand::Put { key, text } => {
                tables.put(&TEXTS, &key, &text);
                Ok(0)
            }
            TallyCommand::Panic => panic!("a bug in the tally"),
            TallyCommand::Plan { steps, after_ms } => {
                tables.put(&PLAN, &(), &(context.uptime() + after_ms, steps));
                Ok(0)
            }
        }
    }

    fn runs_when_full(&self, command: &TallyCommand) -> bool {
        matches!(command, TallyCommand::Put { key, .. } if key.starts_with(RESULT))
    }

    fn passes_overload(&self, command: &TallyCommand) -> bool {
        matches!(command, TallyCommand::Plan { .. })
    }

    fn next_uptime_deadline(&self, tables: &View<'_>) -> Option<Millis> {
        tables.get(&PLAN, &()).filter(|(_, steps)| *steps > 0).map(|(due, _)| due)
    }

    fn tick(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        if let Some((due, steps)) = tables.get(&PLAN, &())
            && (1..STUCK).contains(&steps)
            && due <= context.uptime()
        {
            tables.put(&PLAN, &(), &(due, steps - 1));
            count(tables, &STEPS.to_owned());
        }
    }

    fn query(
        &self,
        tables: &View<'_>,
        _: &QueryContext,
        TallyQuery::Get { key }: TallyQuery,
    ) -> Result<u64, Refusal> {
        Ok(tables.get(&NUMBERS, &key).unwrap_or(0))
    }
}

fn count(tables: &mut Tables<'_>, key: &String) -> u64 {
    let value = tables.get(&NUMBERS, key).unwrap_or(0) + 1;
    tables.put(&NUMBERS, key, &value);
    value
}

/// Creates a command that gives ticks `steps` steps of work, after `after_ms` of uptime.
pub(crate) fn plan(steps: u64, after_ms: Millis) -> Command {
    Command::sessionless(Tally::NAME, codec::encode(&TallyCommand::Plan { steps, after_ms }))
}

/// Creates an add without a session.
pub(crate) fn add(key: &str) -> Command {
    Command::sessionless(Tally::NAME, codec::encode(&TallyCommand::Add { key: key.to_owned() }))
}

/// Creates a command that stores a text of `bytes` bytes.
pub(crate) fn put(key: &str, bytes: usize) -> Command {
    let command = TallyCommand::Put { key: key.to_owned(), text: "x".repeat(bytes) };
    Command::sessionless(Tally::NAME, codec::encode(&command))
}

/// Returns the reply in an outcome.
pub(crate) fn value(outcome: &Outcome) -> u64 {
    match &outcome.result {
        DeltaResult::Reply(reply) => codec::decode(reply).unwrap(),
        other => panic!("no reply: {other:?}"),
    }
}

/// Returns the value that `node` has now, without contacting other servers.
pub(crate) fn held(node: &Node, key: &str) -> u64 {
    let answer = node.state().read(|machine| machine.query(Tally::NAME, "get", &format!("key={key}")));
    let answer = answer.unwrap().unwrap();
    std::str::from_utf8(&answer).unwrap().parse().unwrap()
}

/// Reads a value through `node`.
pub(crate) async fn read(
    node: &Node,
    key: &str,
    level: ReadLevel,
    deadline: Instant,
) -> Result<u64, NodeError> {
    node.read_point(level, deadline).await?;
    Ok(held(node, key))
}

/// Repeats a command until `node` acknowledges it.
pub(crate) async fn await_commit(node: &Node, command: Command) {
    eventually("a write succeeds", async || node.propose(command.clone(), within(1000)).await.is_ok()).await;
}

/// Writes large texts until `node`, whose flush must hang, rejects them.
pub(crate) async fn overload(node: &Node) {
    for number in 0..200 {
        match node.propose(put(&format!("text{number}"), 4 << 20), within(20_000)).await {
            Ok(_) => {}
            Err(error) if error.code == Code::Overloaded => break,
            Err(error) => panic!("{error:?}"),
        }
    }
}
