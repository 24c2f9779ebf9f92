//! Which servers serve clients: all data servers in active mode, and only the primary in passive
//! mode. A witness never serves clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_machine::Settings;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use quorate_storage::state_machine::State;

use crate::error::{Attempt, Code, NodeError};
use crate::node::shared::core::Core;
use crate::node::shared::lifecycle::Lifecycle;

/// Minimum time between two reads of the mode.
const POLL: Duration = Duration::from_millis(50);

type Result<T> = std::result::Result<T, NodeError>;

/// The part that follows the cluster's mode.
pub(crate) struct Mode {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    /// Whether only the primary serves clients.
    passive: AtomicBool,
}

impl Mode {
    /// Reads the mode before the node starts, so that no client is served in the wrong mode.
    pub(crate) fn new(core: Arc<Core>, lifecycle: Arc<Lifecycle>, state: State) -> Result<Self> {
        let mode = Self { core, lifecycle, state, passive: AtomicBool::new(false) };
        mode.settings()?;
        Ok(mode)
    }

    pub(crate) fn is_passive(&self) -> bool {
        self.passive.load(Ordering::Relaxed)
    }

    /// Returns the settings, and adopts their mode. So a server never reports a mode before it acts on it.
    pub(crate) fn settings(&self) -> Result<Settings> {
        // The state's lock keeps a slower caller from storing an older mode.
        inspect_settings(&self.state, |settings| self.adopt(settings.passive()))
    }

    fn adopt(&self, passive: bool) {
        if self.passive.swap(passive, Ordering::Relaxed) != passive {
            tracing::info!(mode = if passive { "passive" } else { "active" }, "cluster mode changed");
        }
    }

    /// Checks that this server serves clients. In passive mode it waits for an election, for at
    /// most `limit`.
    pub(crate) async fn check_serves(&self, limit: Duration) -> Result<()> {
        // A server that is not ready may have an old mode, and other servers are ready now.
        self.lifecycle.check_readable()?;
        if self.core.info.witness {
            self.check_data_servers()?;
            return Err(
                self.not_serving("this server is a witness, which serves no clients: ask another server")
            );
        }
        if !self.is_passive() {
            return Ok(());
        }
        self.lifecycle.await_primary(limit).await?;
        if self.core.is_leader() {
            Ok(())
        } else {
            Err(self
                .not_serving("the cluster is in passive mode, and this server is a backup: ask the primary"))
        }
    }

    /// Like [`Self::check_serves`], without waiting.
    pub(crate) fn serves(&self) -> bool {
        !self.core.info.witness && (!self.is_passive() || self.core.is_leader())
    }

    /// Whether this server can serve a request now, without waiting for a primary.
    pub(crate) fn admits(&self) -> bool {
        self.serves() && self.core.working_leader().is_some() && self.lifecycle.check_readable().is_ok()
    }

    /// On the primary: the time since it last heard a server that serves clients, which is zero if it
    /// serves them itself. `None` if there is no such server.
    pub(crate) fn serving_silence(&self) -> Option<Duration> {
        if !self.core.info.witness {
            return Some(Duration::ZERO);
        }
        let serving = self.core.members().into_iter().filter(|(_, info)| !info.witness && !self.is_passive());
        serving.filter_map(|(id, _)| self.core.silence_of(id)).min()
    }

    /// Fails on a witness that leads while no data server is reachable: nothing serves clients
    /// until an operator starts a data server.
    pub(crate) fn check_data_servers(&self) -> Result<()> {
        let data = |(id, info): (NodeId, NodeInfo)| !info.witness && self.core.alive(id);
        if !self.core.info.witness || !self.core.is_leader() || self.core.members().into_iter().any(data) {
            return Ok(());
        }
        let text = "witnesses are alone in this cluster: no data server is running, so no server serves \
                    clients. Start a data server of the cluster, or a new one with --join";
        Err(NodeError::not_applied(Code::NotReady, text).retry_after(1000))
    }

    fn not_serving(&self, text: &str) -> NodeError {
        NodeError::not_applied(Code::NotServing, text).with_primary(self.core.leader_url())
    }
}

/// Returns the cluster's settings as of the last entry that was applied here.
pub(crate) fn settings(state: &State) -> Result<Settings> {
    inspect_settings(state, |_| ())
}

fn inspect_settings(state: &State, inspect: impl FnOnce(&Settings)) -> Result<Settings> {
    let settings = state.read(|machine| machine.settings().inspect(inspect));
    let settings = settings.and_then(|settings| settings.map_err(std::io::Error::other));
    settings.map_err(|error| NodeError::failed(Attempt::NotApplied, error))
}

/// Follows the mode. Requests that are in progress during a change finish in the old mode. That
/// does not affect exactly-once, which depends on sessions and not on the mode.
pub(crate) async fn follow(mode: Arc<Mode>) {
    let mut applied = mode.state.applied();
    loop {
        // If the state cannot be read, another task stops the node.
        if mode.settings().is_err() || applied.changed().await.is_err() {
            return;
        }
        // The state changes with each entry, but the mode rarely does.
        tokio::time::sleep(POLL).await;
    }
}
