//! Slow and silent links. In a secured cluster, a new connection costs several round trips.

use std::time::Duration;

use quorate_cluster::message::Request;
use quorate_cluster::node::{ReadLevel, Timing};
use quorate_cluster::transport::lane::CallError;

use crate::support::{Cluster, Options, eventually, tally, within};

/// Starts three servers with TLS, and restarts them with `timing` on links with this round trip.
async fn restarted_on_slow_links(round_trip: Duration, timing: Timing) -> Cluster {
    let mut cluster = Cluster::start_with(Options { secured: true, ..Options::default() }).await;
    cluster.set_timing(timing);
    for name in cluster.names() {
        cluster.kill(&name).await;
        cluster.names().iter().for_each(|other| cluster.net.delay(&name, other, round_trip / 2));
    }
    cluster.start_each(cluster.names()).await;
    cluster
}

/// The round trip is half of the heartbeat interval, as 50 ms is by default. A vote over a new
/// connection would take longer than the election timeout.
#[tokio::test(start_paused = true)]
async fn a_secured_cluster_elects_although_a_handshake_takes_longer_than_a_vote_may() {
    let cluster = restarted_on_slow_links(Duration::from_millis(50), Timing::default()).await;
    let first = cluster.primary().await;
    cluster.kill(&first).await;
    let second = cluster.primary_node().await;
    tally::await_commit(&second, tally::add("hits")).await;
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

/// No heartbeat is answered in time. Each follower gets them while they pause for the other one.
#[tokio::test(start_paused = true)]
async fn the_others_replace_a_primary_whose_links_have_different_delays() {
    let cluster = Cluster::start_with(Options { timing: Timing::default(), ..Options::default() }).await;
    let slow = cluster.primary().await;
    let others = cluster.others(&slow);
    for (other, delay) in others.iter().zip([100, 700]) {
        cluster.net.delay(&slow, other, Duration::from_millis(delay));
        cluster.net.delay(other, &slow, Duration::from_millis(100));
    }
    cluster.primary_among(&others).await;
    cluster.finish().await;
}

/// The last piece of a snapshot is such a call. Its receiver may lose power during the install, and
/// gets no other snapshot until the call has ended.
#[tokio::test(start_paused = true)]
async fn a_long_call_ends_early_if_its_connection_is_dead() {
    let cluster = Cluster::start_three().await;
    let lane = cluster.lane("S2", cluster.node("S1").node_id());
    lane.call(&Request::Status, Duration::from_secs(1)).await.unwrap();
    cluster.net.cut("S2", "the test");
    let error = lane.call(&Request::Status, Duration::from_secs(21)).await.unwrap_err();
    assert!(matches!(error, CallError::Lost { .. }), "{error}");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_that_answers_slowly_is_not_taken_for_dead() {
    let timing = Timing {
        heartbeat: Duration::from_secs(1),
        election: (Duration::from_secs(3), Duration::from_secs(4)),
    };
    let cluster = Cluster::start_with(Options { timing, ..Options::default() }).await;
    let [primary, follower, _] = cluster.roles().await;
    cluster
        .others(&primary)
        .iter()
        .for_each(|other| cluster.net.delay(&primary, other, Duration::from_millis(600)));
    tokio::time::sleep(Duration::from_secs(5)).await;
    let status = cluster.node(&follower).cluster_status().await.unwrap();
    assert!(status.repaired, "{status:?}");
    cluster.finish().await;
}
