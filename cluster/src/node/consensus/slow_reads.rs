//! Moves leadership away from a primary whose disk reads slowly, if another voter's does not.
//!
//! Such a server is not stuck, because each read ends. But all requests wait behind its reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_standby as standby;
use quorate_storage::state_machine::State;

use super::leadership::{HAND_OVER_LIMIT, Leadership};
use crate::node::requests::admission::Admission;
use crate::node::shared::core::{Core, POLL};

/// The disk is slow if the state has waited [`SLOW`] for it within this many polls, which are 5.2 s. So they hold
/// two reads, unless one alone makes the server count as stuck.
const POLLS: usize = 26;
const SLOW: Duration = Duration::from_millis(2_500);

/// Records when the reads are slow, and transfers leadership then. The task must be covered.
pub(crate) async fn watch(
    core: Arc<Core>,
    state: State,
    admission: Arc<Admission>,
    leadership: Arc<Leadership>,
) {
    let mut totals = VecDeque::from([state.slow_reads(); POLLS]);
    loop {
        core.pace(POLL).await;
        let total = state.slow_reads();
        totals.push_back(total);
        if totals.pop_front().is_none_or(|oldest| total - oldest < SLOW) {
            continue;
        }
        if !admission.has_slow_reads() {
            tracing::warn!("disk reads are slow, requests are waiting for them");
        }
        admission.note_slow_reads();
        if core.is_leader()
            && let Some(Some(target)) = standby::timeout(HAND_OVER_LIMIT, leadership.healthy_target()).await
        {
            leadership.step_down(target, "this server's disk reads slowly, but another one's does not").await;
        }
    }
}
