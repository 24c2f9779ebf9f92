//! Holds back the replies of commands until as many servers have them on disk as the caller asks for.

use quorate_api::copies::{Copies, MAX_WAIT};
use quorate_cluster::error::Code;
use quorate_cluster::node::{CopyWait, TooFewCopies};
use quorate_cluster::stages::{self, Stage};
use quorate_machine::delta::{DeltaResult, Outcome};
use tokio::time::Instant;

use super::lookups::catch_up;
use super::{Pipeline, RequestError, deadline};

/// A request that waits for copies.
pub(crate) struct PendingCopies {
    wait: CopyWait,
    /// The deadline of the whole request.
    deadline: Instant,
    /// The revision of the request's last command that has a reply.
    revision: Option<u64>,
}

impl Pipeline {
    /// Prepares the wait for `copies`. Call it before the commands are proposed.
    ///
    /// # Errors
    /// If this server does not serve clients, the cluster cannot provide these copies, or too many
    /// requests are waiting.
    pub(crate) async fn expect_copies(&self, copies: Copies) -> Result<PendingCopies, RequestError> {
        let deadline = deadline();
        let wanted = if let Copies::AtLeast(voters) = copies { Some(voters as usize) } else { None };
        self.admit().await?;
        let wait = match self.node.expect_copies(wanted) {
            Err(error) if error.code != Code::Overloaded => {
                // This server may not know yet that the voters or the cluster version have changed.
                catch_up(self).await?;
                self.node.expect_copies(wanted)
            }
            wait => wait,
        };
        Ok(PendingCopies { wait: wait?, deadline, revision: None })
    }
}

impl PendingCopies {
    /// Records the outcomes of the request. A refused command has changed nothing, so it needs no
    /// copies. The outcome of a retry has the revision of its first attempt.
    pub(crate) fn note<'a>(&mut self, outcomes: impl IntoIterator<Item = &'a Outcome>) {
        let replies = outcomes.into_iter().filter(|outcome| matches!(outcome.result, DeltaResult::Reply(_)));
        self.revision = replies.map(|outcome| outcome.revision).max();
    }

    /// Waits for the copies, and returns their number; `None` if no command has a reply.
    ///
    /// # Errors
    /// If there are too few at the time limit.
    pub(crate) async fn wait(self) -> Result<Option<usize>, TooFewCopies> {
        let Some(revision) = self.revision else { return Ok(None) };
        let deadline = self.deadline.min(Instant::now() + MAX_WAIT);
        stages::during(Stage::Copies, self.wait.until(revision, deadline)).await.map(Some)
    }
}
