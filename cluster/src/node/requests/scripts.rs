//! Takes requests for scripts to the primary's runner, and knows nothing about their content.
//!
//! A script runs outside the log, and the runner proposes only its effects. A request travels alone,
//! because a slow script would delay a whole batch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_machine::delta::Outcome;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::proposer::{Proposer, Result, no_outcome};
use crate::error::{Code, NodeError};
use crate::message::{Request, Stamp};
use crate::node::shared::core::Core;
use crate::node::shared::lifecycle::Lifecycle;
use crate::stages::{self, Stage};

/// Maximum number of requests that a follower has sent and the primary has not answered. This is half of
/// what the primary handles for one connection, so slow scripts leave room for commands and reads.
const MAX_FORWARDED: usize = 512;

/// Runs scripts on the primary.
pub trait ScriptRunner: Send + Sync {
    /// Answers within a few seconds.
    fn run(&self, stamp: Stamp, body: Bytes) -> BoxFuture<'_, Result<Outcome>>;
}

pub(crate) struct Scripts {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    proposer: Arc<Proposer>,
    /// Weak, because the runner uses the node.
    runner: OnceLock<Weak<dyn ScriptRunner>>,
    /// Otherwise a missing runner has yet to start, or has stopped.
    is_off: AtomicBool,
    forwarded: Semaphore,
}

impl Scripts {
    pub(crate) fn new(core: Arc<Core>, lifecycle: Arc<Lifecycle>, proposer: Arc<Proposer>) -> Self {
        Self {
            core,
            lifecycle,
            proposer,
            runner: OnceLock::new(),
            is_off: AtomicBool::new(false),
            forwarded: Semaphore::new(MAX_FORWARDED),
        }
    }

    pub(crate) async fn run(&self, stamp: Stamp, body: Bytes, deadline: Instant) -> Result<Outcome> {
        let attempt = || stages::during(Stage::Script, self.attempt(stamp, body.clone(), deadline));
        self.proposer.retry(deadline, attempt).await
    }

    pub(crate) fn set_runner(&self, runner: Option<Weak<dyn ScriptRunner>>) {
        self.is_off.store(runner.is_none(), Ordering::Relaxed);
        if let Some(runner) = runner {
            self.runner.get_or_init(|| runner);
        }
    }

    /// Passes a request to this server's runner. On the primary.
    pub(crate) async fn run_here(&self, stamp: Stamp, body: Bytes) -> Result<Outcome> {
        if self.is_off.load(Ordering::Relaxed) {
            let text = format!(
                "scripts run on the primary, and {} has them turned off or was built without them: nothing was \
                 done. Start all servers with `--redis-scripts on`",
                self.core.info.name
            );
            return Err(NodeError::not_applied(Code::Refused, text));
        }
        let Some(runner) = self.runner.get().and_then(Weak::upgrade) else {
            let text = format!(
                "{} is starting or stopping, so it runs no scripts; retry later",
                self.core.info.name
            );
            return Err(NodeError::not_applied(Code::NotReady, text).retry_after(100));
        };
        runner.run(stamp, body).await
    }

    async fn attempt(&self, stamp: Stamp, body: Bytes, deadline: Instant) -> Result<Outcome> {
        self.lifecycle.check_fence()?;
        if self.core.is_leader() {
            return self.run_here(stamp, body).await;
        }
        let Ok(Ok(_permit)) = timeout_at(deadline, self.forwarded.acquire()).await else {
            let text = "too many scripts are waiting on this server; retry later";
            return Err(NodeError::not_applied(Code::Overloaded, text).retry_after(50));
        };
        let primary = self.core.working_leader().filter(|id| *id != self.core.id);
        let primary = primary.ok_or_else(|| self.core.no_primary())?;
        let request = Request::Script { stamp, unused: String::new(), body };
        let Ok(outcomes) = timeout_at(deadline, self.proposer.ask_primary(primary, &request)).await else {
            let text = "the primary did not answer in time. To learn whether the script has run, retry with \
                        the same session and sequence number";
            return Err(NodeError::unknown(Code::Timeout, text));
        };
        outcomes?.pop().ok_or_else(no_outcome)
    }
}
