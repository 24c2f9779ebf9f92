//! Removes more Redis keys than one command may: in steps, between which other commands run.
//!
//! The `clear()` of a library deletes all its keys with one command, transaction or script. As one delta,
//! that would stall `apply` on every server. A sweep is not atomic, so it serves only requests that exceed
//! the limits of an atomic one (design/redis.md).

use quorate_machine::delta::{Command, DeltaResult};
use quorate_ports::Caller;
use quorate_redis::{Action, Call, Database, KeyName, MAX_KEY_BYTES, Reply, Write};
use quorate_service::{Service as _, codec};
use quorate_services::keyspace::{self, Applied, Store};
use serde::{Deserialize, Serialize};

use crate::pipeline::{Pipeline, RequestError, later_step, no_outcome, only};

/// Maximum number of keys in a request that is carried out in steps.
pub(crate) const MAX_BULK_KEYS: usize = 250_000;
/// The number of keys in a step.
const STEP_KEYS: usize = 2_000;

/// The keys of one `DEL`. Servers exchange this type, so its fields must not change.
#[derive(Serialize, Deserialize)]
pub(crate) struct Deletion {
    pub(crate) database: Database,
    pub(crate) keys: Vec<KeyName>,
}

/// A key to remove, with the index of its deletion.
type Target<'a> = (usize, &'a KeyName);

/// Removes the keys in order, and returns how many of each deletion existed. Each step counts once, also
/// across a failover. Check the permissions for all keys first.
///
/// # Errors
/// That of the first step. If a later one fails, the outcome is unknown.
pub(crate) async fn run(
    pipeline: &Pipeline,
    caller: &Caller,
    deletions: &[Deletion],
) -> Result<Vec<i64>, RequestError> {
    let (targets, mut counts) = (targets(deletions), vec![0; deletions.len()]);
    let (mut done, mut size) = (0, STEP_KEYS);
    while done < targets.len() {
        let step = &targets[done..targets.len().min(done + size)];
        let (indexes, calls) = calls(deletions, step);
        let attempt = apply(pipeline, caller, calls);
        let result = if done == 0 { attempt.await } else { later_step(attempt).await };
        match result {
            Ok(removed) => {
                indexes.into_iter().zip(removed).for_each(|(index, count)| counts[index] += count);
                done += step.len();
            }
            // Large values make a step too much work.
            Err(error) if error.is_too_large() && size > 1 => size = size.div_ceil(4),
            Err(error) if done == 0 => return Err(error),
            Err(error) => return Err(incomplete(error.detail())),
        }
    }
    Ok(counts)
}

/// The error for a removal that has ended between two steps.
pub(crate) fn incomplete(cause: &str) -> RequestError {
    RequestError::internal(format!("some keys were removed, and others may remain: {cause}"))
}

/// Leaves out names that are too long for a key, which bounds the size of a step.
fn targets(deletions: &[Deletion]) -> Vec<Target<'_>> {
    let all = deletions.iter().enumerate();
    let all = all.flat_map(|(index, deletion)| deletion.keys.iter().map(move |key| (index, key)));
    all.filter(|(_, key)| key.len() <= MAX_KEY_BYTES).collect()
}

/// Returns the index of each deletion that has keys in `step`, and the calls for these keys.
fn calls(deletions: &[Deletion], step: &[Target<'_>]) -> (Vec<usize>, Vec<Call>) {
    let call = |part: &[Target<'_>]| {
        let (index, keys) = (part[0].0, part.iter().map(|&(_, key)| key.clone()).collect());
        (index, Call { database: deletions[index].database, action: Action::Write(Write::Delete { keys }) })
    };
    step.chunk_by(|one, next| one.0 == next.0).map(call).unzip()
}

async fn apply(pipeline: &Pipeline, caller: &Caller, calls: Vec<Call>) -> Result<Vec<i64>, RequestError> {
    let body = codec::encode(&keyspace::Command::Multi { conditions: Vec::new(), calls });
    let outcome = only(pipeline.run_in_order(caller, vec![Command::sessionless(Store::NAME, body)]).await)?;
    if let DeltaResult::Reply(reply) = &outcome.result
        && let Ok(Applied::Reply(Reply::Array(replies))) = codec::decode(reply)
    {
        let count = |reply| if let Reply::Integer(count) = reply { Some(count) } else { None };
        return replies.into_iter().map(count).collect::<Option<_>>().ok_or_else(no_outcome);
    }
    Err(RequestError::of_result(&outcome.result).unwrap_or_else(no_outcome))
}
