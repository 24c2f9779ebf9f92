//! Tells a server that is stuck from one that is only busy, and moves leadership away from it.
//!
//! The standby thread keeps the heartbeats of both going, so no election replaces either. A busy
//! server finishes commands and queries, however long its entry or its queue is. A stuck one does not.

use std::sync::Arc;
use std::time::Duration;

use quorate_standby as standby;
use quorate_storage::state_machine::{Activity, State};
use tokio::time::Instant;

use super::leadership::{HAND_OVER_LIMIT, Leadership};
use crate::node::requests::admission::HANG_LIMIT;
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lifecycle::Lifecycle;

/// Other threads may still answer queries while the main thread hangs outside the state. After this
/// time, that no longer counts as progress.
const STALL_LIMIT: Duration = Duration::from_secs(60);

/// Records whether this server is stuck, and transfers leadership if it is. The task must be covered.
pub(crate) async fn watch(
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    leadership: Arc<Leadership>,
) {
    let limit = HANG_LIMIT.max(core.recent());
    let (mut steps, mut idle_polls, mut successor_since) = (0, 0, None);
    loop {
        core.pace(POLL).await;
        let activity = state.activity();
        let works = works(std::mem::replace(&mut steps, activity.steps), activity, core.standby.stall());
        // Polls are counted, because a pause of the whole process proves nothing.
        idle_polls = if works { 0 } else { idle_polls + 1 };
        let is_stuck = POLL * idle_polls >= limit;
        match (lifecycle.note_stuck(is_stuck), is_stuck) {
            (false, true) => {
                tracing::warn!(time = ?limit, "server stuck: a command, query or hook does not return")
            }
            (true, false) => tracing::info!("server no longer stuck"),
            _ => {}
        }
        let may_leave = is_stuck
            && core.is_leader()
            && standby::timeout(HAND_OVER_LIMIT, leadership.has_target()).await == Some(true);
        if !may_leave {
            successor_since = None;
        } else if successor_since.get_or_insert_with(Instant::now).elapsed() >= POLL {
            // Not at once: a command that is slow on all servers ends a little earlier on one of them.
            leadership.hand_over(2 * HAND_OVER_LIMIT).await;
        }
    }
}

/// Whether the server is free, or has made progress since it had taken `steps` steps.
fn works(steps: u64, now: Activity, stall: Option<Duration>) -> bool {
    match stall {
        _ if now.is_locked => now.steps != steps,
        Some(stall) if stall >= POLL => now.steps != steps && stall < STALL_LIMIT,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_works_while_it_is_free_or_takes_steps() {
        let works = |steps, is_locked, stall| works(0, Activity { steps, is_locked }, stall);
        assert!(works(0, false, None), "idle");
        assert!(works(1, true, Some(STALL_LIMIT)), "a very long entry");
        assert!(works(1, false, Some(HANG_LIMIT)), "between two of many queries");
        assert!(!works(0, true, None), "one of several workers hangs in a command");
        assert!(!works(0, false, Some(POLL)), "a hook hangs");
        assert!(!works(1, false, Some(STALL_LIMIT)), "a hook hangs, and other threads answer queries");
    }
}
