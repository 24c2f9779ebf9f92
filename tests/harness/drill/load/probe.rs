//! The probe's counter and its replies, on which watches, pacing and the check of a backup rely.

use std::time::Duration;

use quorate_client::{Client, CounterReply, CounterValue, Error, ReadLevel, Reply};
use quorate_harness::checkers::Tally;

use super::Verdict;

/// The probe's counter, which lives as long as the drill.
pub(super) const COUNTER: &str = "probe/count";

#[derive(Default)]
pub(super) struct Probe {
    /// Of the last acknowledged add.
    pub(super) latency: Duration,
    pub(super) tally: Tally,
    pub(super) replies: Vec<CounterReply>,
}

impl Probe {
    /// Checks that `value` has the acknowledged adds up to a revision, and no later one.
    pub(super) fn check_at(&self, revision: u64, value: i64) -> Verdict {
        let contradicts = |add: &&CounterReply| (add.revision <= revision) != (add.value <= value);
        match self.replies.iter().find(contradicts) {
            Some(add) => Err(format!("{COUNTER} is {value} at revision {revision}, despite {add:?}")),
            None => Ok(()),
        }
    }
}

pub(super) async fn read_probe(client: &Client) -> Result<Reply<CounterValue>, Error> {
    client.counter(COUNTER).get(ReadLevel::Linearizable).await
}
