//! A running server: its status and its shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_api::status::OwnStatus;
use quorate_cluster::failure::Failure;
use quorate_cluster::node::Node;
use quorate_ports::threads::Threads;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::LOG_TARGET;
use super::error::ServerError;
use crate::backups::Backups;
use crate::scripts::Scripts;
use crate::status::own_status;

/// A primary that shuts down waits this long for another server to take over the leadership.
const HAND_OVER: Duration = Duration::from_secs(2);
/// Time limit for the last part of the archive.
const ARCHIVE_TAIL: Duration = Duration::from_secs(5);

/// The node and the tasks of a server that has not been shut down.
pub(super) struct Running {
    pub(super) node: Node,
    pub(super) backups: Arc<Backups>,
    pub(super) pid: u32,
    /// The number of this launch by a local fault detector.
    pub(super) incarnation: u64,
    /// Whether other machines can connect although the cluster is not secured.
    pub(super) insecure: bool,
    pub(super) stop: watch::Sender<bool>,
    /// The tasks that finish the requests in progress after a stop.
    pub(super) ports: Vec<JoinHandle<()>>,
    /// While this exists, the node can run the scripts of other servers.
    pub(super) scripts: Scripts,
    /// They must outlive the node, whose handshakes they run.
    pub(super) threads: Threads,
}

/// A running server. [`Handle::shutdown`] stops it in order. If the handle is dropped instead, the
/// server stops at once, as in a crash.
pub struct Handle {
    /// `None` after a shutdown.
    running: Option<Running>,
    url: String,
    peer: String,
}

impl Handle {
    pub(super) fn new(running: Running, url: String, peer: String) -> Self {
        Self { running: Some(running), url, peer }
    }

    /// The URL at which clients reach the server.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The `HOST:PORT` at which the other servers reach this one.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    /// Whether the server has caught up, knows a primary and serves its cluster version, as `/readyz` reports.
    pub fn is_ready(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.node.ready())
    }

    /// Returns the server's status, as `GET /v1/status` does: for example its role, the primary's
    /// name, and why it is not ready.
    ///
    /// # Errors
    /// [`ServerError::Failed`] if the server cannot read its state.
    pub fn status(&self) -> Result<OwnStatus, ServerError> {
        let Some(running) = &self.running else {
            return Err(ServerError::Failed(Failure::of("the server was shut down")));
        };
        own_status(&running.node, running.pid, running.incarnation, running.insecure)
            .map_err(|error| ServerError::Failed(Failure::of(error)))
    }

    /// Waits until the server fails, and returns the cause. Then call [`Handle::shutdown`].
    pub async fn failed(&self) -> Failure {
        match &self.running {
            Some(running) => running.node.failed().await,
            None => std::future::pending().await,
        }
    }

    /// Shuts the server down: it accepts no new requests, transfers the leadership, finishes the
    /// requests in progress, completes the archive, and flushes its state. A server that has failed skips the steps that
    /// are no longer possible.
    ///
    /// # Errors
    /// [`ServerError::Hangs`] if the shutdown takes longer than `limit`.
    pub async fn shutdown(mut self, limit: Duration) -> Result<(), ServerError> {
        let Some(Running { node, backups, stop, ports, scripts, threads, .. }) = self.running.take() else {
            return Ok(());
        };
        let waited_for = watch::Sender::new("another server to take over the leadership");
        let stopping = async {
            let begun = Instant::now();
            let is_healthy = node.failed().now_or_never().is_none();
            let has_led = node.leading_term().is_some();
            if is_healthy {
                node.drain();
                tracing::info!(target: LOG_TARGET, "shutting down");
                node.hand_over(HAND_OVER).await;
            }
            stop.send_replace(true);
            waited_for.send_replace("the requests in progress");
            // A panic in one of these tasks has been logged, and has stopped the node.
            let ports = join_all(ports);
            if is_healthy {
                ports.await;
            } else {
                // It cannot write, so the cluster must not wait for its requests in progress.
                tokio::join!(ports, node.hand_over(HAND_OVER));
            }
            // The next primary may be about to stop too.
            if is_healthy && !node.is_witness() && (has_led || node.leading_term().is_some()) {
                // The flush needs its share of the limit.
                let allowed = ARCHIVE_TAIL.min((limit / 3 * 2).saturating_sub(begun.elapsed()));
                let written = timeout(allowed, backups.archive_tail()).await;
                if let Some(error) =
                    written.map_or_else(|late| Some(late.to_string()), |it| Some(it.err()?.to_string()))
                {
                    tracing::warn!(target: LOG_TARGET, error, "last writes not archived");
                }
            }
            drop(backups);
            #[cfg_attr(
                not(feature = "scripts"),
                expect(clippy::drop_non_drop, reason = "it is empty there")
            )]
            drop(scripts);
            waited_for.send_replace("its disk, to flush the state and close the log");
            node.shutdown().await;
            drop(threads);
        };
        let stopped = timeout(limit, stopping).await;
        stopped.map_err(|_| ServerError::Hangs { limit, waited_for: *waited_for.borrow() })
    }

    /// The node, for tests and simulations. This method is not stable.
    #[doc(hidden)]
    pub fn node(&self) -> &Node {
        &self.running.as_ref().expect("only `shutdown` ends the server, and it consumes the handle").node
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Some(Running { node, stop, .. }) = self.running.take() {
            tracing::warn!(target: LOG_TARGET, name = node.name(), "server dropped without a shutdown, stopping it at once");
            stop.send_replace(true);
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(async move { node.abandon().await });
            }
        }
    }
}
