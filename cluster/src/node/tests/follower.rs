//! Tests of the follower on a node in memory.

use std::time::Duration;

use quorate_storage::raft_types::Vote;

use super::start;
use crate::message::raft::Append;

/// It lost its majority right after its election, so none of its heartbeats has a commit index.
#[tokio::test]
async fn a_primary_that_never_commits_does_not_stay_primary() {
    let node = start().await;
    let parts = &node.parts;
    // Otherwise this server, the only voter, would elect itself again.
    parts.lifecycle.stop();
    tokio::time::pause();
    let hear = async || {
        let heartbeat = Append {
            vote: Vote::new_committed(9, 2),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        parts.consensus.follower.heartbeat(heartbeat).await.unwrap();
        // While the clock is paused, this returns when all tasks wait, so the metrics are current.
        tokio::time::sleep(Duration::from_millis(1)).await;
        parts.core.working_leader()
    };
    assert_eq!(hear().await, Some(2), "a new primary has some time for its first commit");
    tokio::time::advance(parts.requests.admission.stall_limit()).await;
    assert_eq!(hear().await, None);
    node.abandon().await;
}
