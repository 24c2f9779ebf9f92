//! Secured clusters on slow links, where a new connection costs several round trips.

use std::time::Duration;

use quorate_cluster::node::{ReadLevel, Timing};

use crate::support::{Cluster, Options, eventually, tally, within};

/// Starts three servers with TLS, and restarts them with `timing` on links with this round trip.
async fn restarted_on_slow_links(round_trip: Duration, timing: Timing) -> Cluster {
    let mut cluster = Cluster::start_with(Options { secured: true, ..Options::default() }).await;
    cluster.set_timing(timing);
    for name in cluster.names() {
        cluster.kill(&name).await;
        cluster.names().iter().for_each(|other| cluster.net.delay(&name, other, round_trip / 2));
    }
    for name in cluster.names() {
        cluster.start(&name).await;
    }
    cluster
}

/// The round trip is half of the heartbeat interval, as 50 ms is by default. A vote over a new
/// connection would take longer than the election timeout.
#[tokio::test(start_paused = true)]
async fn a_secured_cluster_elects_although_a_handshake_takes_longer_than_a_vote_may() {
    let cluster = restarted_on_slow_links(Duration::from_millis(50), Timing::default()).await;
    let first = cluster.primary().await;
    cluster.kill(&first).await;
    let second = cluster.node(&cluster.primary().await);
    eventually("it commits", async || second.propose(tally::add("hits"), within(5000)).await.is_ok()).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_whose_links_are_too_slow_says_which_timeouts_to_raise() {
    let mut cluster = restarted_on_slow_links(Duration::from_millis(160), Timing::default()).await;
    let node = cluster.node("S1");
    eventually("the error names the settings", async || {
        let error = node.read_point(ReadLevel::Linearizable, within(100)).await.unwrap_err();
        ["round trip", "--heartbeat", "--election-timeout"].iter().all(|text| error.detail.contains(text))
    })
    .await;
    drop(node);
    cluster.set_timing(Options::default().timing);
    for name in cluster.names() {
        cluster.kill(&name).await;
        cluster.start(&name).await;
    }
    cluster.finish().await;
}
