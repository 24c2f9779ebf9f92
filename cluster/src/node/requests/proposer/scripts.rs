//! What the scripts of Redis clients need from the proposer (ADR 0056).
//!
//! A script runs on the primary, outside the log, and only its effects are proposed. This crate takes
//! the request there, and knows nothing about its content.

use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;
use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, Outcome, SYSTEM_SERVICE};
use quorate_service::codec;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::{FORWARD_TIMEOUT, Proposer, Result, no_outcome};
use crate::error::{Code, NodeError};
use crate::message::Request;
use crate::node::requests::queue::{Pending, Submission, timed_out};

/// A command of this service is a request for the primary's [`ScriptRunner`]. Propose it alone. No real
/// service can have this name.
pub const SCRIPT_SERVICE: &str = "script-request";

/// Maximum number of requests that a follower has sent and the primary has not answered. This is half of
/// what the primary handles for one connection, so slow scripts leave room for commands and reads.
const MAX_FORWARDED: usize = 512;

/// Answers the commands of [`SCRIPT_SERVICE`] on the primary.
pub trait ScriptRunner: Send + Sync {
    /// Answers within a few seconds. The request has no author.
    fn run(&self, request: Command) -> BoxFuture<'_, Result<Outcome>>;
}

/// The proposer's state for scripts.
pub(super) struct Scripts {
    /// Weak, because the runner uses the node.
    runner: OnceLock<Weak<dyn ScriptRunner>>,
    forwarded: Semaphore,
    turn: Arc<Mutex<()>>,
}

impl Default for Scripts {
    fn default() -> Self {
        Self { runner: OnceLock::new(), forwarded: Semaphore::new(MAX_FORWARDED), turn: Arc::default() }
    }
}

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
        applied.map(drop).map_err(|error| {
            let text = "the primary could not commit, so the script did not run; retry later";
            NodeError::not_applied(error.code, text).retry_after(100)
        })
    }

    /// Like [`Node::submit`](crate::node::Node::submit), ahead of the commands that are held back.
    ///
    /// # Errors
    /// If this server accepts no commands now. Nothing was applied.
    pub fn submit(&self, command: Command) -> Result<Submitted> {
        self.proposer.submit_one(command, true)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.proposer.queue.release();
    }
}

impl Proposer {
    pub(crate) fn set_script_runner(&self, runner: Weak<dyn ScriptRunner>) {
        self.scripts.runner.get_or_init(|| runner);
    }

    pub(crate) fn submit(&self, command: Command) -> Result<Submitted> {
        self.submit_one(command, false)
    }

    fn submit_one(&self, command: Command, passes_hold: bool) -> Result<Submitted> {
        self.check_room([&command])?;
        let (commands, deadline) = (&Arc::new(vec![command]), Instant::now() + FORWARD_TIMEOUT);
        let request = Submission { commands, deadline, forwarded: true, passes_hold };
        self.queue.submit(&request, || self.check_accepts()).map(Submitted)
    }

    pub(crate) async fn turn(self: Arc<Self>) -> Turn {
        let only = Arc::clone(&self.scripts.turn).lock_owned().await;
        Turn { proposer: self, _only: only }
    }

    /// Passes a request to this server's runner. On the primary.
    pub(crate) async fn run_script(&self, request: Command) -> Result<Outcome> {
        let Some(runner) = self.scripts.runner.get().and_then(Weak::upgrade) else {
            let text = format!(
                "scripts run on the primary, and {} has them turned off or was built without them: nothing was \
                 done. Start all servers with `--redis-scripts on`",
                self.core.info.name
            );
            return Err(NodeError::not_applied(Code::Refused, text));
        };
        runner.run(request).await
    }

    /// Makes one attempt to have the primary answer a request. It travels alone, because a slow script
    /// would delay a whole batch.
    pub(super) async fn attempt_script(&self, request: Command, deadline: Instant) -> Result<Vec<Outcome>> {
        self.lifecycle.check_fence()?;
        if self.core.is_leader() {
            return self.run_script(request).await.map(|outcome| vec![outcome]);
        }
        let Ok(Ok(_permit)) = timeout_at(deadline, self.scripts.forwarded.acquire()).await else {
            let text = "too many scripts are waiting on this server; retry later";
            return Err(NodeError::not_applied(Code::Overloaded, text).retry_after(50));
        };
        let primary = self.core.working_leader().filter(|id| *id != self.core.id);
        let primary = primary.ok_or_else(|| self.core.no_primary())?;
        timeout_at(deadline, self.ask_primary(primary, &Request::Script(request))).await.unwrap_or_else(|_| {
            let text = "the primary did not answer in time. To learn whether the script has run, retry with \
                        the same session and sequence number";
            Err(NodeError::unknown(Code::Timeout, text))
        })
    }
}
