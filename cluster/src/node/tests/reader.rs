//! Tests of the reader on a node in memory.

use std::time::Duration;

use quorate_storage::raft_types::Vote;
use tokio::time::Instant;

use super::{start, within};
use crate::error::Code;
use crate::message::raft::Append;
use crate::node::ReadLevel;
use crate::node::requests::reader::{self, Reader};

const STALE: ReadLevel = ReadLevel::Stale { max_age: None };

#[tokio::test]
async fn the_age_of_a_stale_read_counts_from_the_last_confirmed_read() {
    let node = start().await;
    let before = Instant::now();
    node.read_point(ReadLevel::Linearizable, within(30_000)).await.unwrap();
    let after = Instant::now();
    // A lease read does not count as confirmed.
    node.read_point(ReadLevel::Lease, within(30_000)).await.unwrap();
    let least = after.elapsed();
    let age = node.read_point(STALE, within(30_000)).await.unwrap().age.unwrap();
    assert!(least <= age && age <= before.elapsed(), "{age:?}");
    node.abandon().await;
}

#[tokio::test]
async fn a_stale_read_of_a_state_that_is_too_old_asks_the_primary() {
    let node = start().await;
    let before = Instant::now();
    let level = ReadLevel::Stale { max_age: Some(Duration::ZERO) };
    let age = node.read_point(level, within(30_000)).await.unwrap().age.unwrap();
    assert!(age <= before.elapsed(), "{age:?}");
    node.abandon().await;
}

#[tokio::test]
async fn a_server_whose_state_hash_differs_rejects_reads() {
    let node = start().await;
    node.parts.lifecycle.note_difference(Some(3));
    for level in [ReadLevel::Linearizable, ReadLevel::Lease, STALE] {
        let error = node.read_point(level, within(30_000)).await.unwrap_err();
        assert_eq!(error.code, Code::NotReady, "{error:?}");
        assert!(error.detail.contains("checkpoint 3"), "{error}");
    }
    node.abandon().await;
}

#[tokio::test]
async fn a_read_whose_last_retry_runs_out_of_time_says_that_there_is_no_primary() {
    let node = start().await;
    let parts = &node.parts;
    // A server that has voted for another one, and does not elect itself again.
    parts.lifecycle.stop();
    let heartbeat = Append {
        vote: Vote::new_committed(9, 2),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    parts.consensus.follower.heartbeat(heartbeat).await.unwrap();
    tokio::time::pause();
    // While the clock is paused, this returns when all tasks wait, so the metrics are current.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let (reader, inbox) = Reader::new(
        parts.core.clone(),
        parts.lifecycle.clone(),
        parts.state.clone(),
        parts.lanes.clone(),
        parts.requests.clock.clone(),
    );
    // Only the first rounds run, so the retry after them waits until its deadline.
    let mut rounds = Box::pin(reader::run(reader.clone(), inbox));
    let first_rounds = tokio::time::timeout(Duration::from_millis(100), &mut rounds);
    let (read, _) = tokio::join!(reader.read_point(ReadLevel::Linearizable, within(1_000)), first_rounds);
    assert_eq!(read.unwrap_err().code, Code::NoPrimary);
    drop(rounds);
    node.abandon().await;
}
