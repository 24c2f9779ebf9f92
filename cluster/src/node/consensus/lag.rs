//! Notices that a follower has fallen behind although it hears the primary.
//!
//! Its disk may be full or slow, or its link may pass only heartbeats. Its reads then time out, and its
//! watches miss the news. As the primary, it would answer nothing until it has caught up.

use std::collections::VecDeque;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::state_machine::State;

use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lifecycle::Lifecycle;

/// A follower is behind if it has not applied what was committed this many polls ago. That is 5 s, the time
/// limit of a read. Polls are counted, because a pause of the whole process proves nothing.
const POLLS: usize = 25;

/// Records whether this server is behind.
pub(crate) async fn watch(core: Arc<Core>, lifecycle: Arc<Lifecycle>, state: State) {
    let mut commits = VecDeque::from([None; POLLS]);
    loop {
        core.pace(POLL).await;
        commits.push_back(core.metrics.borrow_watched().cluster_committed.as_ref().map(|id| id.index));
        let applied = state.applied().borrow().log_id.map(|id| id.index);
        let is_behind = applied < commits.pop_front().flatten() && !core.is_leader();
        match (lifecycle.note_behind(is_behind), is_behind) {
            (false, true) => tracing::warn!("follower lags behind the primary, not ready"),
            (true, false) => tracing::info!("follower no longer lags"),
            _ => {}
        }
    }
}
