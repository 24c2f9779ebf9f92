//! A server that applies many entries at once must still answer its peers.

use std::pin::pin;

use futures_util::future::poll_immediate;

use super::*;

#[tokio::test]
async fn other_tasks_run_between_entries_with_one_slow_command() {
    let (_dir, disk, mut machine) = server(0).await;
    // No machine copies and hashes so much within a millisecond.
    let slow = [("key".to_owned(), Some("x".repeat(16 << 20)))];
    let mut applying = pin!(apply(&mut machine, (1..=2).map(|index| entry_of(1, index, &slow))));
    let revision = || disk.state.read(|machine| machine.revision()).unwrap();
    assert!(poll_immediate(&mut applying).await.is_none(), "the backlog was applied without a pause");
    assert_eq!(revision(), 1);
    applying.await;
    assert_eq!(revision(), 2);
}
