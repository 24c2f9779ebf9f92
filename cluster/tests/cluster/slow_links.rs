//! Silent links, and links that are too slow. `weather.rs` has those that the cluster must tolerate.

use std::time::Duration;

use quorate_cluster::message::Request;
use quorate_cluster::node::Timing;
use quorate_cluster::transport::lane::CallError;

use crate::support::{Cluster, Options};

/// Each follower gets the requests at another time, and no answer arrives in time.
#[tokio::test(start_paused = true)]
async fn the_others_replace_a_primary_whose_links_have_different_delays() {
    let cluster = Cluster::start_with(Options { timing: Timing::default(), ..Options::default() }).await;
    let slow = cluster.primary().await;
    let others = cluster.others(&slow);
    for (other, delay) in others.iter().zip([100, 300]) {
        cluster.net.delay(&slow, other, Duration::from_millis(delay));
        cluster.net.delay(other, &slow, Duration::from_secs(4));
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
