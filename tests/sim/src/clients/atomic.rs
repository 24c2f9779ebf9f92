//! Atomic batches. Each adds 1 to a counter, and then writes to the journal. So the rules for writes
//! also judge these batches, and the counter shows one that was applied in part.

use quorate_client::{BatchCommand, Client, Event};
use serde::Deserialize as _;
use serde_json::json;

use super::recorder::{Recorder, failed};
use super::{events_until, insist};
use crate::history::{ATOMIC_COUNTER, Outcome};
use crate::journal::{Entry, Id};

/// The refusals that a batch can get for its other commands. They say nothing about the register.
const OTHER_REFUSALS: [&str; 4] = ["overflow", "unknown_queue", "stale_token", "already_done"];

pub(super) struct Batch {
    /// The id of its write.
    pub(super) id: Id,
    pub(super) commands: Vec<BatchCommand>,
}

impl Batch {
    /// Draws a batch that begins with `first`, and records its call. Some batches end with a command
    /// that is always refused.
    pub(super) fn begin(recorder: &Recorder, first: Option<BatchCommand>) -> Self {
        let add = |amount: i64| {
            BatchCommand::new("counter", "add", json!({"name": ATOMIC_COUNTER, "amount": amount}))
        };
        let (id, write) = recorder.begin();
        recorder.history.borrow_mut().atomic.insert(id);
        let mut commands = Vec::from_iter(first);
        commands.extend([add(1), BatchCommand::new("journal", "write", json!(write)["write"].take())]);
        commands.extend(rand::random_bool(0.2).then(|| add(i64::MAX)));
        Self { id, commands }
    }

    /// Returns the reply to the write, if the batch was acknowledged.
    pub(super) async fn send(self, recorder: &Recorder, client: &Client) -> Option<Entry> {
        let outcome = match client.atomic(&self.commands).await {
            Ok(replies) => {
                let last = Entry::deserialize(&replies.data[self.commands.len() - 1]);
                Outcome::Applied(last.expect("only a batch that ends with its write is applied"))
            }
            Err(error) if OTHER_REFUSALS.iter().any(|code| error.is_refusal(code)) => Outcome::NotApplied,
            Err(error) => failed(&error),
        };
        recorder.end(self.id, outcome);
        outcome.reply()
    }
}

/// Applies a last batch, and records the counter's events up to it. All faults must have ended.
pub(super) async fn record_counts(recorder: &Recorder, client: &Client) {
    let last = insist(async || Batch::begin(recorder, None).send(recorder, client).await).await;
    let events = events_until(client, "counter", &[ATOMIC_COUNTER], last.revision).await;
    let count = |event: &Event| (event.position.revision, event.data["value"].as_i64().expect("a number"));
    recorder.history.borrow_mut().atomic_counts = events.iter().map(count).collect();
}
