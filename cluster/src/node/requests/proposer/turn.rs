//! Lets the primary submit commands of its own in order, and hold back others meanwhile.

use std::sync::Arc;

use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, Outcome, SYSTEM_SERVICE};
use quorate_service::codec;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout_at};

use super::{FORWARD_TIMEOUT, Proposer, Result, no_outcome};
use crate::error::{Code, NodeError};
use crate::node::requests::queue::{Pending, Submission, timed_out};

/// A command that is in the primary's queue. Commands enter the log in the order of their submission.
pub struct Submitted(Pending);

impl Submitted {
    /// Waits for the outcome until `deadline`, but at most until 10 s after the submission.
    ///
    /// # Errors
    /// Those of [`Node::propose`](crate::node::Node::propose), after one attempt on this server.
    pub async fn outcome(self, deadline: Instant) -> Result<Outcome> {
        let outcomes = timeout_at(deadline, self.0.outcomes()).await.map_err(|_| timed_out())?;
        outcomes?.0.pop().ok_or_else(no_outcome)
    }
}

/// The right to hold back commands on the primary, so that some keys do not change while scripts run.
/// Only one turn exists at a time. When it is dropped, the commands continue in their order.
pub struct Turn {
    proposer: Arc<Proposer>,
    term: u64,
    _only: OwnedMutexGuard<()>,
}

impl Turn {
    /// Holds back each request with a command that `blocks` accepts, and waits until all earlier commands
    /// are applied.
    ///
    /// # Errors
    /// If this server cannot commit. None of the caller's commands was applied.
    pub async fn hold(
        &self,
        blocks: impl Fn(&Command) -> bool + Send + 'static,
        deadline: Instant,
    ) -> Result<()> {
        self.proposer.queue.hold(Box::new(blocks));
        let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
        let applied = self.submit(tick)?.outcome(deadline).await;
        applied.map(drop).map_err(|error| no_commit(error.code))
    }

    /// Like [`Self::hold`], without a log entry. So nothing proves that this server still leads: after a
    /// read, wait for a ReadIndex, and call [`Self::check_term`].
    ///
    /// # Errors
    /// If the earlier commands are not applied in time.
    pub async fn hold_for_reads(
        &self,
        blocks: impl Fn(&Command) -> bool + Send + 'static,
        deadline: Instant,
    ) -> Result<()> {
        self.check_term()?;
        self.proposer.queue.hold(Box::new(blocks));
        timeout_at(deadline, self.proposer.queue.drain()).await.map_err(|_| no_commit(Code::Timeout))?;
        self.proposer.caught_up_with(self.term).await
    }

    /// Checks that this server leads, in the term in which the turn began.
    ///
    /// # Errors
    /// If not. Another primary may then have changed the held keys.
    pub fn check_term(&self) -> Result<()> {
        let core = &self.proposer.core;
        if core.is_leader() && core.term() == self.term { Ok(()) } else { Err(core.not_primary()) }
    }

    /// Like [`Node::submit`](crate::node::Node::submit), ahead of the commands that are held back. The command
    /// is logged only in the term in which the turn began.
    ///
    /// # Errors
    /// If this server accepts no commands now. Nothing was applied.
    pub fn submit(&self, command: Command) -> Result<Submitted> {
        self.proposer.submit(command, Some(self.term))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.proposer.queue.release();
    }
}

impl Proposer {
    pub(crate) fn submit(&self, command: Command, turn: Option<u64>) -> Result<Submitted> {
        self.check_room([&command])?;
        let commands = &Arc::new(vec![command]);
        let deadline = Instant::now() + FORWARD_TIMEOUT;
        let request = Submission { commands, deadline, forwarded: true, ordered: true, turn };
        self.queue.submit(&request, || self.check_accepts()).map(Submitted)
    }

    pub(crate) async fn turn(self: Arc<Self>) -> Turn {
        let only = Arc::clone(&self.turn).lock_owned().await;
        Turn { term: self.core.term(), proposer: self, _only: only }
    }
}

fn no_commit(code: Code) -> NodeError {
    let text = "the primary could not commit, so the script did not run; retry later";
    NodeError::not_applied(code, text).retry_after(100)
}
