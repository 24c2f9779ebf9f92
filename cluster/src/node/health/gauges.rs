//! Measures what needs the disk or the state. The monitor must wait for neither, so it reads the last values.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_policy::health::HealthDecision;
use quorate_storage::state_machine::State;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::node::requests::admission::Admission;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::{Core, POLL};
use crate::sometimes;

/// The last measurements, besides those of [`Admission::disk`].
#[derive(Default)]
pub(crate) struct Gauges {
    backlog_percent: AtomicU64,
    /// 0 if it is unknown.
    memory_used: AtomicU64,
}

impl Gauges {
    pub(super) fn backlog_percent(&self) -> u64 {
        self.backlog_percent.load(Ordering::Relaxed)
    }

    pub(super) fn memory_used(&self) -> Option<u64> {
        Some(self.memory_used.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub(crate) async fn measure(
        self: Arc<Self>,
        core: Arc<Core>,
        state: State,
        admission: Arc<Admission>,
        proposer: Arc<Proposer>,
        decision: watch::Receiver<HealthDecision>,
    ) {
        loop {
            core.pace(2 * POLL).await;
            admission.disk.measure();
            // If the state cannot be read, the server stops anyway.
            let backlog =
                state.dirty_bytes().unwrap_or(0) as u64 * 100 / state.dirty_limits().overloaded as u64;
            self.backlog_percent.store(backlog, Ordering::Relaxed);
            self.memory_used.store(state.memory().used().unwrap_or(0), Ordering::Relaxed);
            let probes = decision.borrow().probes;
            if probes && core.committed() >= core.last_index() {
                sometimes::HUNG_SYNC_PROBED.reach();
                if let Ok(Err(error)) = timeout(POLL, proposer.probe()).await {
                    tracing::debug!(%error, "probe of the other disks not logged");
                }
            }
        }
    }
}
