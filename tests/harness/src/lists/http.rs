//! Transactions through the HTTP API.

use std::time::Duration;

use quorate_client::{BatchCommand, Client, Error, KvEntry, ListQuery, ReadLevel};
use quorate_services::keys::{Key, Operation, Outcome, Transaction};
use quorate_services::kv::Set;
use serde_json::json;

use super::{Control, Failure, Round, Shape, Step};

/// The time limit of a read at one server, which may be cut off or paused.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the control sends a write.
const ATTEMPTS: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    Transaction,
    AtomicBatch,
    Append,
    /// Reads a list, and writes the longer one if its revision is unchanged.
    IfRevision,
    LinearizableRead,
    LeaseRead,
    /// One page of a list by prefix.
    Page,
}

pub(super) const WAYS: [Way; 7] = [
    Way::Transaction,
    Way::AtomicBatch,
    Way::Append,
    Way::IfRevision,
    Way::LinearizableRead,
    Way::LeaseRead,
    Way::Page,
];

impl Way {
    pub(super) fn shape(self) -> Shape {
        match self {
            Self::Transaction | Self::AtomicBatch => Shape::Any,
            Self::Append | Self::IfRevision => Shape::OneAppend,
            Self::LinearizableRead | Self::LeaseRead => Shape::OneRead,
            Self::Page => Shape::Reads,
        }
    }
}

pub(super) async fn run(round: &Round<'_>, way: Way, steps: &mut [Step]) -> Result<(), Failure> {
    let mut outcome = send(round, way, steps).await;
    if round.store.control == Some(Control::RetriesWithoutSession) {
        for _ in 1..ATTEMPTS {
            if !outcome.as_ref().is_err_and(Error::is_unknown) {
                break;
            }
            // A later error says nothing about the first attempt.
            outcome = send(round, way, steps).await.or(outcome);
        }
    }
    let texts = outcome.map_err(|error| {
        if error.is_refusal("compare_failed") {
            Failure::Conflict
        } else {
            Failure::new(error.is_unknown(), error)
        }
    })?;
    assert_eq!(texts.len(), steps.len(), "{way:?} has a result for each step");
    steps.iter_mut().zip(texts).for_each(|(step, text)| step.observe(&text));
    Ok(())
}

/// Returns a text for each step. That of an append means nothing.
async fn send(round: &Round<'_>, way: Way, steps: &[Step]) -> Result<Vec<String>, Error> {
    let client = &round.store.client;
    let first_key = round.key(steps[0].list());
    match way {
        Way::Transaction => {
            let operations = steps.iter().map(|step| operation(round, step));
            let transaction = operations.fold(Transaction::new(), Transaction::then);
            Ok(client.transaction(&transaction).await?.results.iter().map(text).collect())
        }
        Way::AtomicBatch => {
            let commands = Vec::from_iter(steps.iter().map(|step| command(round, step)));
            let replies = client.atomic(&commands).await?.data.into_iter();
            Ok(replies.map(|it| it["results"][0]["value"].as_str().unwrap_or_default().to_owned()).collect())
        }
        Way::Append => {
            client.register(first_key).append(&steps[0].suffix().expect("an append")).await?;
            Ok(vec![String::new()])
        }
        Way::IfRevision => {
            let suffix = steps[0].suffix().expect("an append");
            let set = match client.kv().entry(&first_key).await? {
                None => Set::new(first_key, suffix).if_absent(),
                Some(KvEntry { value, mod_revision, .. }) => {
                    let set = Set::new(first_key, [&value, suffix.as_bytes()].concat());
                    // During an upgrade, keys have no revisions yet.
                    if let Some(revision) = mod_revision {
                        set.if_revision(revision)
                    } else {
                        set.if_value(value)
                    }
                }
            };
            client.kv().put(set).await?;
            Ok(vec![String::new()])
        }
        Way::LinearizableRead | Way::LeaseRead => {
            let (server, level) = reader(round, way);
            Ok(vec![text(&server.key(&Key::register(first_key), level).await?.data)])
        }
        Way::Page => {
            let (server, level) = reader(round, way);
            let query = ListQuery { prefix: round.prefix.clone(), ..ListQuery::default() };
            let page = server.registers(&query, level).await?.data;
            assert_eq!(page.next, None, "all lists fit on a page");
            let row = |step: &Step| page.registers.iter().find(|row| row.name == round.key(step.list()));
            Ok(steps.iter().map(|step| row(step).map(|row| row.text.clone()).unwrap_or_default()).collect())
        }
    }
}

/// A client that asks only one server, so that followers and replaced primaries answer too.
fn reader(round: &Round<'_>, way: Way) -> (Client, ReadLevel) {
    let level = match (round.store.control, way) {
        (Some(Control::StaleReads), _) => ReadLevel::Stale { max_age: None },
        (_, Way::LeaseRead) => ReadLevel::Lease,
        _ => ReadLevel::Linearizable,
    };
    (round.store.client.node(&round.store.any_server().0).with_timeout(READ_TIMEOUT), level)
}

fn operation(round: &Round<'_>, step: &Step) -> Operation {
    let key = round.key(step.list());
    match step.suffix() {
        Some(suffix) => Operation::append(key, &suffix),
        None => Operation::get(Key::register(key)),
    }
}

/// A batch holds only commands, so a read is a transaction of its own.
fn command(round: &Round<'_>, step: &Step) -> BatchCommand {
    let key = round.key(step.list());
    match step.suffix() {
        Some(suffix) => BatchCommand::new("register", "append", json!({"name": key, "text": suffix})),
        None => BatchCommand::new("keys", "transaction", json!({"then": [{"get": {"register": key}}]})),
    }
}

fn text(outcome: &Outcome) -> String {
    outcome.value.as_ref().map_or("", |value| value.as_text().expect("a text")).to_owned()
}
