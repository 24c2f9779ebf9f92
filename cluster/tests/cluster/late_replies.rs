//! A replaced primary confirms no read, however late the replies of each connection arrive.
//!
//! The network only delays messages. The followers answer a write and a heartbeat, but their replies
//! are held while they elect a new primary and commit another write. Then the old primary gets the
//! replies, one connection at a time, while it is asked for reads.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::message::Request;
use quorate_cluster::node::Timing;
use quorate_cluster::transport::frame::Kind;
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, Options, tally, within};

/// The followers answer for a little longer than the interval between two heartbeats.
const ANSWERING: Duration = Duration::from_millis(110);
/// The time between the replies of two connections, and between two reads.
const GAP: Duration = Duration::from_millis(15);
/// One connection for entries and one for heartbeats, to each follower.
const CONNECTIONS: usize = 4;

/// Delivers the replies of connection `first`, then those of the others, beginning `skip` places later.
/// Returns whether the old primary still considered itself the primary when they began to arrive.
async fn scenario(lease: bool, first: usize, skip: usize) -> bool {
    let cluster = Cluster::start_with(Options { timing: Timing::default(), ..Options::default() }).await;
    let old = cluster.primary().await;
    let (node, followers) = (cluster.node(&old), cluster.others(&old));
    let lane = cluster.lane(&old, node.node_id());

    followers.iter().for_each(|follower| cluster.net.cut(follower, &old));
    node.propose(tally::add("old"), Instant::now() + ANSWERING).await.unwrap_err();
    cluster.net.isolate(&old);
    let mut held = cluster.net.held_replies(&old);
    assert!(held.len() >= CONNECTIONS, "{held:?}");

    let new = cluster.node(&cluster.primary_among(&followers).await);
    new.propose(tally::add("new"), within(5000)).await.unwrap();
    let in_time = node.is_primary();
    let first = held.remove(first);
    held.rotate_left(skip);
    let mut reads = Vec::new();
    for flow in [first].into_iter().chain(held) {
        cluster.net.spare(&flow);
        reads.push(lane.send(Kind::Request, &Request::ReadIndex { lease }).unwrap().within(GAP * 10));
        sleep(GAP).await;
    }
    for read in join_all(reads).await {
        assert!(read.is_err(), "the replaced primary confirmed a read: {read:?}");
    }
    cluster.finish().await;
    in_time
}

/// Tries every choice of the first two connections.
async fn check(lease: bool) {
    let mut in_time = false;
    for first in 0..CONNECTIONS {
        for skip in 0..CONNECTIONS - 1 {
            in_time |= scenario(lease, first, skip).await;
        }
    }
    // After a split vote, the old primary may already know that it has no majority.
    assert!(in_time, "no run had the timing that this test needs");
}

#[tokio::test(start_paused = true)]
async fn late_replies_confirm_no_linearizable_read() {
    check(false).await;
}

#[tokio::test(start_paused = true)]
async fn late_replies_renew_no_lease() {
    check(true).await;
}
