//! First voters that start with a directory from before the bootstrap: after a crash, or from an old copy.

use std::time::Duration;

use tokio::time::sleep;

use crate::support::peers::EmptyPeer;
use crate::support::{Cluster, eventually, tally, within};

/// Returns the founder, which has a replica but does not run yet, and the peers that wait for it. Each disk
/// has a copy of its empty directory.
async fn found() -> (Cluster, [EmptyPeer; 3]) {
    let cluster = Cluster::of_empty_peers();
    let mut peers = ["S1", "S2", "S3"].map(|name| cluster.run_empty(name));
    peers.iter().for_each(|peer| cluster.disk(&peer.name).keep_copy());
    eventually("a peer founds the cluster", async || !peers.iter().all(EmptyPeer::is_waiting)).await;
    peers.sort_by_key(EmptyPeer::is_waiting);
    (cluster, peers)
}

async fn add(cluster: &Cluster) {
    cluster.primary_node().await.propose(tally::add("hits"), within(5000)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_old_copy_forms_no_majority_with_a_voter_that_lacks_a_write() {
    let (cluster, [founder, copied, behind]) = found().await;
    let founder = founder.start(&cluster).await;
    let copied = copied.start(&cluster).await;
    let behind = behind.await_replica().await;
    add(&cluster).await;
    cluster.kill_each([&founder, &copied]).await;
    cluster.disk(&copied).restore_copy();
    cluster.start(&behind).await;
    let copy = cluster.run_empty(&copied);
    sleep(Duration::from_secs(10)).await;
    assert!(copy.is_waiting(), "the copy has taken the vote");
    cluster.start(&founder).await;
    copy.start(&cluster).await;
    cluster.converge_on("hits", 1).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn an_old_copy_joins_as_a_new_replica_if_the_primary_knows_its_original() {
    let (cluster, peers) = found().await;
    for peer in peers {
        peer.start(&cluster).await;
    }
    add(&cluster).await;
    cluster.converge().await;
    let [_, copied, _] = cluster.roles().await;
    let original = cluster.node(&copied).node_id();
    cluster.kill(&copied).await;
    cluster.disk(&copied).restore_copy();
    cluster.run_empty(&copied).start(&cluster).await;
    assert_ne!(cluster.node(&copied).node_id(), original);
    cluster.converge_on("hits", 1).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn first_voters_that_crash_during_the_bootstrap_keep_their_votes() {
    let (cluster, [founder, second, third]) = found().await;
    let crashed = [second.kill(&cluster).await, third.kill(&cluster).await];
    founder.start(&cluster).await;
    let [second, third] = crashed.map(|name| cluster.run_empty(&name));
    tokio::join!(second.start(&cluster), third.start(&cluster));
    add(&cluster).await;
    cluster.converge_on("hits", 1).await;
    assert!(cluster.nodes.all().iter().all(|node| node.is_voter()));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_late_first_voter_restores_the_majority_after_another_has_lost_its_disk() {
    let (mut cluster, [founder, wiped, late]) = found().await;
    let late = late.kill(&cluster).await;
    founder.start(&cluster).await;
    let wiped = wiped.start(&cluster).await;
    add(&cluster).await;
    sleep(Duration::from_secs(70)).await;
    cluster.wipe(&wiped).await;
    let wiped = cluster.run_empty(&wiped);
    cluster.run_empty(&late).start(&cluster).await;
    wiped.start(&cluster).await;
    cluster.converge_on("hits", 1).await;
    cluster.finish().await;
}
