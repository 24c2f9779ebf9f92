//! Empty servers with slow or silent peers, and first voters that start with a directory from before the
//! bootstrap: after a crash, or from an old copy.

use std::time::Duration;

use quorate_storage::simulated::Part;
use tokio::time::{Instant, sleep, timeout};

use crate::support::peers::EmptyPeer;
use crate::support::{Cluster, Options, PATIENCE, eventually, tally, within};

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

/// Sets the round trip between `name` and all other servers.
fn move_away(cluster: &Cluster, name: &str, round_trip: Duration) {
    for other in cluster.names().iter().filter(|other| *other != name) {
        cluster.net.delay(name, other, round_trip / 2);
        cluster.net.delay(other, name, round_trip / 2);
    }
}

/// The time that a request takes on a new connection with TLS, if a round trip takes 600 ms. This network has no
/// such handshakes.
const SLOW_REQUEST: Duration = Duration::from_millis(2_400);

#[tokio::test(start_paused = true)]
async fn peers_that_answer_slowly_found_a_cluster() {
    let cluster = Cluster::of_empty_peers();
    cluster.names().iter().for_each(|name| move_away(&cluster, name, SLOW_REQUEST));
    let mut peers = ["S1", "S2", "S3"].map(|name| cluster.run_empty(name));
    eventually("a peer founds the cluster", async || !peers.iter().all(EmptyPeer::is_waiting)).await;
    peers.sort_by_key(EmptyPeer::is_waiting);
    let [founder, second, third] = peers;
    founder.start(&cluster).await;
    tokio::join!(second.start(&cluster), third.start(&cluster));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_node_is_admitted_by_members_that_answer_slowly() {
    let mut cluster = Cluster::start_with(Options::plain()).await;
    let [_, wiped, _] = cluster.roles().await;
    cluster.wipe(&wiped).await;
    move_away(&cluster, &wiped, SLOW_REQUEST);
    cluster.run_empty(&wiped).await_replica().await;
    cluster.net.heal();
    cluster.start_ready(&wiped).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_joins_over_slow_links_with_a_token_for_one_use() {
    let mut cluster = Cluster::start_with(Options { secured: true, ..Options::default() }).await;
    cluster.place_new("S4").await;
    move_away(&cluster, "S4", Duration::from_secs(1));
    timeout(PATIENCE, cluster.start("S4")).await.expect("the server is admitted");
    cluster.net.heal();
    cluster.await_ready("S4").await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_peer_delays_a_new_node_by_one_second() {
    let mut cluster = Cluster::start_with(Options::plain()).await;
    let [_, silent, _] = cluster.roles().await;
    cluster.place_new("S4").await;
    cluster.net.delay(&silent, "S4", 2 * PATIENCE);
    let begun = Instant::now();
    cluster.run_empty("S4").await_replica().await;
    assert!(begun.elapsed() < Duration::from_millis(1_500), "{:?}", begun.elapsed());
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_peer_does_not_delay_the_retries_of_a_join() {
    let mut cluster = Cluster::start_with(Options::plain()).await;
    cluster.place_new("S4").await;
    cluster.net.delay("S1", "S4", 2 * PATIENCE);
    ["S2", "S3"].iter().for_each(|name| cluster.net.refuse("S4", name));
    let begun = Instant::now();
    tokio::join!(cluster.start("S4"), async {
        sleep(Duration::from_secs(2)).await;
        cluster.net.heal_between("S4", "S2");
    });
    assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
    cluster.net.reset("S1", "S4");
    cluster.net.heal();
    cluster.await_ready("S4").await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_first_voter_that_has_crashed_waits_for_the_state_of_a_slow_peer() {
    let (cluster, [founder, second, third]) = found().await;
    let crashed = [second.kill(&cluster).await, third.kill(&cluster).await];
    founder.start(&cluster).await;
    for [from, to] in [[&crashed[0], &crashed[1]], [&crashed[1], &crashed[0]]] {
        cluster.net.delay(from, to, SLOW_REQUEST / 2);
    }
    let [second, third] = crashed.map(|name| cluster.run_empty(&name));
    tokio::join!(second.start(&cluster), third.start(&cluster));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_voters_create_their_replicas_at_the_same_time() {
    let cluster = Cluster::of_empty_peers();
    for name in cluster.names() {
        cluster.disk(&name).sim().set_sync_time(Part::Log, Duration::from_millis(500));
    }
    let mut names = Vec::new();
    for peer in ["S1", "S2", "S3"].map(|name| cluster.run_empty(name)) {
        names.push(peer.await_replica().await);
    }
    for name in &names {
        cluster.disk(name).sim().set_sync_time(Part::Log, Duration::from_millis(1));
    }
    cluster.start_each(names).await;
    add(&cluster).await;
    cluster.converge_on("hits", 1).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_crashes_before_it_has_a_replica_keeps_its_vote() {
    let cluster = Cluster::of_empty_peers();
    let hangs = ["S1", "S2", "S3"].map(|name| cluster.disk(name).hang(Part::Log));
    let mut peers = ["S1", "S2", "S3"].map(|name| cluster.run_empty(name));
    let has_begun = |peer: &EmptyPeer| !cluster.disk(&peer.name).list("log").is_empty();
    eventually("the founder begins", async || peers.iter().any(has_begun)).await;
    peers.sort_by_key(|peer| !has_begun(peer));
    assert!(!has_begun(&peers[1]), "the founder is not known");
    eventually("all have begun", async || peers.iter().all(has_begun)).await;
    let [founder, second, third] = peers;
    let founder = founder.kill(&cluster).await;
    drop(hangs);
    tokio::join!(second.start(&cluster), third.start(&cluster));
    add(&cluster).await;
    cluster.run_empty(&founder).start(&cluster).await;
    cluster.converge_on("hits", 1).await;
    assert!(cluster.nodes.all().iter().all(|node| node.is_voter()));
    cluster.finish().await;
}
