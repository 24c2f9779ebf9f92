//! Runs and stops the node's tasks, and records whether this server may serve requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_standby as standby;
use quorate_storage::task;
use tokio::sync::watch;
use tokio::time::Instant;

use super::core::{Core, POLL, RETRY_PAUSE};
use crate::error::{Attempt, Code, NodeError};
use crate::failure::{Failure, FailureKind};

type Result<T> = std::result::Result<T, NodeError>;

/// The part that runs the node's tasks and knows whether this server works.
pub(crate) struct Lifecycle {
    core: Arc<Core>,
    /// Turns true when the node must stop. All tasks then end.
    stop: watch::Sender<bool>,
    /// Why the node has failed; `None` while it works.
    failed: watch::Sender<Option<Failure>>,
    /// Whether the node rejects new requests. Requests in progress may finish.
    draining: AtomicBool,
    /// Whether this server has caught up with the cluster since its start.
    recovered: AtomicBool,
    /// Whether it applies no entries, because it fetches another server's state.
    fetches_state: AtomicBool,
    /// Whether this server is fenced: it lost entries that it had acknowledged, so it no longer
    /// votes or serves.
    fenced: AtomicBool,
    /// Whether a command, a query or a hook does not return.
    stuck: AtomicBool,
    /// Whether this follower lacks commands that were committed seconds ago.
    behind: AtomicBool,
    /// The checkpoint at which this server's state hash differed from the majority's; 0 if there is
    /// none.
    differs_at: AtomicU64,
}

impl Lifecycle {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self {
            core,
            stop: watch::Sender::new(false),
            failed: watch::Sender::new(None),
            draining: AtomicBool::new(false),
            recovered: AtomicBool::new(false),
            fetches_state: AtomicBool::new(false),
            fenced: AtomicBool::new(false),
            stuck: AtomicBool::new(false),
            behind: AtomicBool::new(false),
            differs_at: AtomicU64::new(0),
        }
    }

    /// Runs an essential task until the node stops. If the task panics, the node fails.
    pub(crate) fn run(self: &Arc<Self>, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.run_boxed(name, Box::pin(task));
    }

    fn run_boxed(self: &Arc<Self>, name: &'static str, task: BoxFuture<'static, ()>) {
        let mut stop = self.stopping();
        let until_stop = async move {
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => {}
                () = task => {}
            }
        };
        let lifecycle = Arc::clone(self);
        standby::spawn(task::vital(name, until_stop, move |cause| lifecycle.fail(cause)));
    }

    /// Like [`Self::run`], for a task that continues while the main thread is blocked. It must keep the
    /// rules of [`standby`].
    pub(crate) fn cover(
        self: &Arc<Self>,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.core.standby.enter(|| self.run(name, task));
    }

    /// Ends all tasks.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// The returned value turns true when the node must stop.
    pub(crate) fn stopping(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    pub(crate) fn draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Records that the node has failed and must stop.
    pub(crate) fn fail(&self, cause: impl ToString) {
        self.fail_as(Failure::of(cause));
    }

    /// Like [`Self::fail`], with a kind that cannot be found in the text.
    pub(crate) fn fail_as(&self, failure: Failure) {
        if *self.stop.borrow() {
            // During a shutdown, requests in progress fail because the Raft core has ended. That is
            // not a failure.
            return;
        }
        let first = self.failed.send_if_modified(|failed| {
            let first = failed.is_none();
            if first {
                *failed = Some(failure.clone());
            }
            first
        });
        // Log after recording the failure, so that logging can never delay the end of the server.
        if first {
            tracing::error!(cause = %failure, "server failed, stopping");
        }
    }

    /// Records that the node has failed, and returns the error for the current request.
    pub(crate) fn fatal(&self, error: impl std::fmt::Display) -> NodeError {
        self.fail(&error);
        NodeError::failed(Attempt::Unknown, error)
    }

    /// Like [`Self::fatal`], for a request that has changed nothing.
    pub(crate) fn broken(&self, error: &impl std::fmt::Display) -> NodeError {
        self.fail(error);
        NodeError::failed(Attempt::NotApplied, error)
    }

    /// Waits until the node has failed, and returns the cause.
    pub(crate) async fn failed(&self) -> Failure {
        let mut failed = self.failed.subscribe();
        let failure = failed.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
        failure.unwrap_or_else(|| Failure::new(FailureKind::Other, "the node was dropped"))
    }

    /// Records that this server has caught up with the cluster.
    pub(crate) fn recover(&self) {
        self.recovered.store(true, Ordering::Relaxed);
    }

    /// Records whether this server fetches another one's state. It answers no reads meanwhile.
    pub(crate) fn note_fetch(&self, fetches: bool) {
        self.fetches_state.store(fetches, Ordering::Relaxed);
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Relaxed)
    }

    /// Records whether this server is stuck.
    pub(crate) fn note_stuck(&self, is_stuck: bool) {
        self.stuck.store(is_stuck, Ordering::Relaxed);
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.behind.load(Ordering::Relaxed)
    }

    /// Records whether this server is behind.
    pub(crate) fn note_behind(&self, is_behind: bool) {
        self.behind.store(is_behind, Ordering::Relaxed);
    }

    /// Fences this server: from now on it neither votes nor serves.
    pub(crate) fn fence(&self) {
        self.fenced.store(true, Ordering::Relaxed);
    }

    /// Fails if this server is fenced.
    pub(crate) fn check_fence(&self) -> Result<()> {
        if !self.fenced.load(Ordering::Relaxed) {
            return Ok(());
        }
        let text = "this server is fenced, because it lost log entries that it had acknowledged. It stops \
                    and must rejoin as a new replica; use another server";
        Err(NodeError::not_applied(Code::Failed, text).with_primary(self.core.leader_url()))
    }

    /// Returns the checkpoint at which this server's state hash differs from the majority's.
    pub(crate) fn differs(&self) -> Option<u64> {
        match self.differs_at.load(Ordering::Relaxed) {
            0 => None,
            number => Some(number),
        }
    }

    /// Records the checkpoint at which this server's state hash differs, or `None` if it agrees.
    /// Returns the previous value.
    pub(crate) fn note_difference(&self, checkpoint: Option<u64>) -> Option<u64> {
        Some(self.differs_at.swap(checkpoint.unwrap_or(0), Ordering::Relaxed)).filter(|before| *before != 0)
    }

    /// Fails if this server's state differs from the majority's.
    pub(crate) fn check_agrees(&self) -> Result<()> {
        let Some(number) = self.differs() else { return Ok(()) };
        let text = format!(
            "this server's state differs from the majority's at checkpoint {number}. It serves no requests \
             until it has fetched the state from the primary, which it does by itself; use another server"
        );
        Err(NodeError::not_applied(Code::NotReady, text)
            .with_primary(self.core.leader_url())
            .retry_after(500))
    }

    /// Fails if this server must not answer reads. Until it has caught up after its start, it could
    /// return a state that is older than one that it has returned before.
    pub(crate) fn check_readable(&self) -> Result<()> {
        if let Some(failure) = &*self.failed.borrow() {
            return Err(NodeError::failed(Attempt::NotApplied, failure));
        }
        self.check_fence()?;
        if let Some(removed) = self.core.removed_error() {
            return Err(removed);
        }
        self.check_agrees()?;
        if self.recovered.load(Ordering::Relaxed) && !self.fetches_state.load(Ordering::Relaxed) {
            return Ok(());
        }
        let text = match (self.core.working_leader(), self.core.why_no_primary()) {
            (Some(_), _) => {
                "this server has not caught up with the cluster yet; use another server".to_owned()
            }
            (None, Some(cause)) => format!("this server has started but hears no primary: {cause}"),
            (None, None) => {
                "this server has started but hears no primary to catch up with yet; use another server"
                    .to_owned()
            }
        };
        let error = NodeError::not_applied(Code::NotReady, text);
        Err(error.with_primary(self.core.leader_url()).retry_after(100))
    }

    /// Waits until there is a primary, for at most `limit`. Fails earlier if this server cannot
    /// answer reads.
    pub(crate) async fn await_primary(&self, limit: Duration) -> Result<()> {
        // Nearly every request finds a primary, and need not read the clock.
        let mut end = None;
        while self.core.working_leader().is_none() {
            self.check_readable()?;
            let now = Instant::now();
            if now >= *end.get_or_insert(now + limit) {
                return Err(self.core.no_primary());
            }
            // Boxed, so that it does not make the future of each request larger.
            Box::pin(self.core.leader_may_change(RETRY_PAUSE)).await;
        }
        Ok(())
    }
}

/// Makes the node fail when the Raft core stops by itself, because of a storage error or a panic.
pub(crate) async fn watch_core(lifecycle: Arc<Lifecycle>) {
    let core = &lifecycle.core;
    let mut metrics = core.raft.server_metrics();
    loop {
        let state = core.metrics.borrow_watched().running_state.clone();
        if let Err(e) = state {
            return lifecycle.fail(&e);
        }
        let gone = tokio::select! {
            biased;
            changed = metrics.changed() => changed.is_err(),
            () = core.pace(POLL) => false,
        };
        // After a panic the metrics do not show that the core has ended.
        if gone && let Err(e) = core.raft.with_raft_state(|_| ()).await {
            return lifecycle.fail(&e);
        }
    }
}
