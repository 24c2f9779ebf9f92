//! Atomic batches. Permissions, hooks and the count of refusals see each command; the node sees one.

use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_machine::envelope;
use quorate_ports::Caller;
use quorate_service::Refusal;

use super::commands::{Rejects, Results, no_outcome};
use super::{IdempotencyKey, Pipeline, RequestError};
use crate::access::User;

/// What an atomic batch has returned.
#[derive(Default)]
pub(crate) struct Replies {
    pub(crate) results: Results,
    /// Whether they are those of an earlier request with the same idempotency key.
    pub(crate) is_replay: bool,
}

impl Pipeline {
    /// Like [`Self::run`], but applies all commands or none, under the sequence of the first one.
    /// Returns a reply for each command. With an idempotency `key`, a repeat gets the first replies.
    ///
    /// # Errors
    /// Also for a refusal. If one command is the cause, [`RequestError::item`] is its index.
    pub(crate) async fn run_atomic(
        &self,
        caller: &Caller,
        user: &User,
        mut commands: Vec<Command>,
        fences: &[u64],
        key: Option<&IdempotencyKey>,
    ) -> Result<Replies, RequestError> {
        let count = commands.len();
        let note = |error: &RequestError| self.refusals.note(error, count);
        self.admit().await.inspect_err(note)?;
        if commands.is_empty() {
            return Ok(Replies::default());
        }
        let screening = self.screen(caller, user, &mut commands, Rejects::Batch).await.inspect_err(note)?;
        let outcome = if let Some(key) = key {
            let batch = envelope::idempotent(&commands, fences, &key.text);
            drop(commands);
            self.propose_with_key(caller, user, batch, key.added_to).await
        } else {
            let batch = envelope::atomic(&commands, fences);
            drop(commands);
            self.propose_one(caller, user, batch).await
        };
        let Outcome { revision, result } = outcome.inspect_err(note)?;
        let is_replay =
            key.is_some() && matches!(&result, DeltaResult::Reply(reply) if envelope::is_replay(reply));
        let (results, error) = split(result, count).inspect_err(note)?;
        let results = results.into_iter().map(|result| Ok(Outcome { revision, result }));
        let results = self.merge(screening, results.collect());
        error.map_or(Ok(Replies { results, is_replay }), Err)
    }
}

/// Returns the result of each of a batch's `count` commands, and the client's error if it has failed.
fn split(
    result: DeltaResult,
    count: usize,
) -> Result<(Vec<DeltaResult>, Option<RequestError>), RequestError> {
    if let DeltaResult::Reply(reply) = &result {
        let replies = envelope::replies(reply).map_err(|_| no_outcome())?;
        return Ok((replies.into_iter().map(DeltaResult::Reply).collect(), None));
    }
    if let DeltaResult::Refused(refusal) = &result
        && let Some((index, own)) = envelope::split_refusal(refusal)
    {
        let aborted = Refusal::new("aborted", format!("item {index} of the atomic batch was refused"));
        let refusals = (0..count).map(|n| if n == index { own.clone() } else { aborted.clone() });
        let results = refusals.map(|refusal| DeltaResult::Refused(refusal.into())).collect();
        return Ok((results, Some(RequestError::from(own).not_applied().in_item(index))));
    }
    let error = RequestError::of_result(&result);
    Ok((vec![result; count], error))
}
