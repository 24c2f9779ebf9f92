//! Tests of the reader on a node in memory.

use std::time::Duration;

use tokio::time::Instant;

use super::{start, within};
use crate::error::Code;
use crate::node::ReadLevel;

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
