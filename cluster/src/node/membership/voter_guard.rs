//! Lets the server above this node hold back a change of the voters' addresses.

use std::collections::BTreeSet;
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use quorate_storage::raft_types::NodeId;
use tokio::time::Instant;

use crate::error::{Code, NodeError};
use crate::node::shared::core::{Core, RETRY_PAUSE};

/// How long a change waits for the guard. With a learner's time to catch up, it fits a request's limit.
const CONSENT_TIMEOUT: Duration = Duration::from_secs(8);

/// Decides whether other servers may become the voters.
pub trait VoterGuard: Send + Sync {
    /// `peers` has the peer addresses of the future voters. The node asks again after an error.
    ///
    /// # Errors
    /// Why the change must wait, and what a person can do.
    fn check(&self, peers: &BTreeSet<String>) -> Result<(), String>;
}

/// The guard of one node, if it has one.
#[derive(Default)]
pub(crate) struct GuardSlot(OnceLock<Weak<dyn VoterGuard>>);

impl GuardSlot {
    /// Only the first call has an effect.
    pub(crate) fn set(&self, guard: Weak<dyn VoterGuard>) {
        self.0.get_or_init(|| guard);
    }

    /// Waits until the guard accepts these voters. A wiped server that returns at its address always passes.
    pub(super) async fn consent(&self, core: &Core, voters: &BTreeSet<NodeId>) -> Result<(), NodeError> {
        let Some(guard) = self.0.get().and_then(Weak::upgrade) else { return Ok(()) };
        let future = peers_of(core, voters);
        if future == peers_of(core, &core.voters()) {
            return Ok(());
        }
        let deadline = Instant::now() + CONSENT_TIMEOUT;
        while let Err(reason) = guard.check(&future) {
            if !core.is_leader() {
                return Err(core.not_primary());
            }
            if Instant::now() >= deadline {
                return Err(NodeError::not_applied(Code::Refused, reason).retry_after(1000));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
}

fn peers_of(core: &Core, voters: &BTreeSet<NodeId>) -> BTreeSet<String> {
    voters.iter().filter_map(|id| core.member(*id)).map(|info| info.peer).collect()
}
