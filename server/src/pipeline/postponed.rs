//! Proposes the commands again for which their log entry had no room.

use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_cluster::node::ENTRY_FRACTION;
use quorate_machine::MAX_REPLY_BYTES;
use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_ports::Caller;
use tokio::time::{Instant, sleep};

use super::{ErrorKind, Pipeline, REQUEST_TIMEOUT, RequestError};
use crate::access::User;

/// No further attempt begins this close to the deadline, because its outcome could stay unknown.
const MARGIN: Duration = Duration::from_millis(REQUEST_TIMEOUT.as_millis() as u64 / 4);
/// The pause while the flushes catch up.
const PAUSE: Duration = Duration::from_millis(50);

impl Pipeline {
    /// Like [`Self::propose_until`], in as many entries as the commands need. If the time runs out, or the
    /// replies grow too large, the remaining commands keep their refusal, which says to send them again.
    pub(super) async fn propose_to_the_end(
        &self,
        caller: &Caller,
        user: &User,
        commands: &Arc<Vec<Command>>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, RequestError> {
        let mut outcomes = self.propose_until(caller, user, Arc::clone(commands), deadline).await?;
        if outcomes.iter().any(|outcome| outcome.result.is_postponed()) {
            // Boxed, because it is rare, and would make the future of every command larger.
            Box::pin(self.repeat(caller, user, commands, &mut outcomes, deadline)).await?;
        }
        Ok(outcomes)
    }

    async fn repeat(
        &self,
        caller: &Caller,
        user: &User,
        commands: &[Command],
        outcomes: &mut [Outcome],
        deadline: Instant,
    ) -> Result<(), RequestError> {
        // As much as one entry may take, so that the replies do not depend on how many entries a batch needs.
        let room = self
            .node()
            .state()
            .memory()
            .limit()
            .map_or(0, |bytes| bytes / ENTRY_FRACTION)
            .max(MAX_REPLY_BYTES);
        while Instant::now() + MARGIN < deadline && (reply_bytes(&*outcomes) as u64) < room {
            let left = commands.iter().zip(&mut *outcomes).filter(|(_, it)| it.result.is_postponed());
            let (again, places): (Vec<_>, Vec<_>) = left.map(|(command, it)| (command.clone(), it)).unzip();
            if again.is_empty() {
                break;
            }
            match self.propose_until(caller, user, Arc::new(again), deadline).await {
                Ok(new) => places.into_iter().zip(new).for_each(|(place, outcome)| *place = outcome),
                Err(error) if error.attempt() == Attempt::Unknown => return Err(error),
                Err(error) if matches!(error.kind(), ErrorKind::Node(Code::Overloaded)) => sleep(PAUSE).await,
                // For the whole request, this error would deny that the earlier commands were applied.
                Err(_) => break,
            }
        }
        // After a refusal, a client would send the command with a new sequence.
        if outcomes.iter().any(|outcome| outcome.result.is_withheld_reply()) {
            let text = "the log had no room for the stored replies in time; repeat the request";
            return Err(NodeError::unknown(Code::Timeout, text).into());
        }
        // Clients take a refusal for final, and would give up a lease whose renewal has met one.
        if outcomes.iter().all(|outcome| outcome.result.is_postponed()) {
            let text = "the log had no room for the request in time; retry later";
            return Err(NodeError::not_applied(Code::Overloaded, text).retry_after(100).into());
        }
        Ok(())
    }
}

/// The size of the encoded replies among the `outcomes`.
pub(crate) fn reply_bytes<'a>(outcomes: impl IntoIterator<Item = &'a Outcome>) -> usize {
    let length = |outcome: &Outcome| match &outcome.result {
        DeltaResult::Reply(reply) => reply.len(),
        _ => 0,
    };
    outcomes.into_iter().map(length).sum()
}
