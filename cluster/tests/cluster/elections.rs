//! Elections: failover, and events that must not cause an election. The watch over every cluster
//! checks that there is one primary per term.

use std::time::Duration;

use quorate_storage::simulated::Part;
use tokio::time::Instant;

use crate::support::client::{Client, Load};
use crate::support::{Cluster, Options, eventually, tally, throughout, within};

#[tokio::test(start_paused = true)]
async fn a_killed_primary_is_replaced_and_comes_back_as_a_backup() {
    let cluster = Cluster::start_three().await;
    let load = Load::start(&cluster.nodes, 3).await;
    for _ in 0..2 {
        let old = cluster.primary().await;
        let term = cluster.status(&old).term;
        cluster.kill(&old).await;
        let new = cluster.primary().await;
        assert_ne!(new, old);
        assert!(cluster.status(&new).term > term);
        cluster.start_ready(&old).await;
    }
    let summary = load.finish(&cluster).await;
    assert!(summary.adds > 0 && summary.reads.fresh > 0 && summary.reads.stale > 0, "{summary:?}");
    cluster.finish().await;
}

/// The other server lacks an entry, so only the slow one can win.
#[tokio::test(start_paused = true)]
async fn a_candidate_wins_although_its_sync_takes_longer_than_an_election() {
    let (cluster, [old, slow, behind]) = Cluster::three_by_role().await;
    cluster.net.isolate(&behind);
    cluster.node(&old).propose(tally::add("hits"), within(5000)).await.unwrap();
    cluster.disk(&slow).sim().set_sync_time(Part::Log, Duration::from_secs(3));
    cluster.kill(&old).await;
    // Otherwise the entry would arrive when the link heals.
    cluster.net.reset(&old, &behind);
    cluster.net.heal();
    eventually("the slow server leads", async || cluster.node(&slow).is_primary()).await;
    cluster.disk(&slow).sim().heal();
    cluster.start(&old).await;
    cluster.finish().await;
}

/// The server asks for votes before it raises its term (pre-vote), and servers that hear the
/// primary refuse.
#[tokio::test(start_paused = true)]
async fn a_server_that_returns_from_a_partition_causes_no_election() {
    let (cluster, [primary, away, _]) = Cluster::three_by_role().await;
    let term = cluster.status(&primary).term;
    cluster.net.isolate(&away);
    eventually("it notices", async || !cluster.node(&away).ready()).await;
    let undisturbed = || cluster.status(&primary).term == term && cluster.status(&away).term == term;
    throughout("the term stays while it is away", Duration::from_secs(4), undisturbed).await;
    cluster.net.heal();
    cluster.await_ready(&away).await;
    throughout("the term stays after it is back", Duration::from_secs(2), undisturbed).await;
    assert_eq!(cluster.primary().await, primary);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_can_only_send_does_not_depose_the_primary() {
    let (cluster, [primary, deaf, _]) = Cluster::three_by_role().await;
    let term = cluster.status(&primary).term;
    for other in cluster.others(&deaf) {
        cluster.net.cut(&other, &deaf);
    }
    eventually("it hears no primary", async || !cluster.node(&deaf).ready()).await;
    let undisturbed = || cluster.status(&primary).term == term && cluster.node(&primary).is_primary();
    throughout("the primary stays", Duration::from_secs(4), undisturbed).await;
    cluster.node(&primary).propose(tally::add("hits"), within(5000)).await.unwrap();
    cluster.net.heal();
    cluster.await_ready(&deaf).await;
    assert_eq!(cluster.status(&primary).term, term);
    cluster.finish().await;
}

/// The primary can send but not receive. It must not stay the primary, because the cluster could
/// not commit.
#[tokio::test(start_paused = true)]
async fn a_primary_that_can_only_send_is_replaced() {
    let (cluster, [deaf, ..]) = Cluster::three_by_role().await;
    let others = cluster.others(&deaf);
    for other in &others {
        cluster.net.cut(other, &deaf);
    }
    let new = cluster.primary_among(&others).await;
    let done = cluster.node(&new).propose(tally::add("hits"), within(10_000)).await;
    assert!(done.is_ok(), "{done:?}");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn an_unstable_link_to_a_backup_causes_no_series_of_elections() {
    let (mut cluster, [primary, flapping, _]) = Cluster::three_by_role().await;
    // Only this follower has short timeouts. So it misses the primary and asks for votes.
    cluster.restart_with(&flapping, Options::quick().timing).await;
    let term = cluster.status(&primary).term;
    let load = Load::start(&cluster.nodes, 2).await;
    let mut client = Client::open(&cluster.nodes, "flapping").await;
    for round in 0..30 {
        match round % 3 {
            0 => cluster.net.cut(&primary, &flapping),
            1 => cluster.net.cut(&flapping, &primary),
            _ => cluster.net.refuse(&primary, &flapping),
        }
        // The first fault of each kind lasts longer than the follower's election timeout.
        tokio::time::sleep(Duration::from_millis(if round < 3 { 1_500 } else { 100 })).await;
        // The cluster commits in every state of the link.
        client.add().await;
        cluster.net.heal();
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    load.finish(&cluster).await;
    // A bad link to one follower is no reason to replace the primary.
    assert_eq!(cluster.status(&cluster.primary().await).term, term);
    cluster.finish().await;
}

/// Before it was killed, the server may have granted the primary a lease, and the primary answers
/// reads with it. So the server must not vote for one election timeout after its start.
#[tokio::test(start_paused = true)]
async fn a_server_does_not_vote_right_after_its_start() {
    let options = Options::default();
    let cluster = Cluster::start_with(options).await;
    let primary = cluster.primary().await;
    let [voter, candidate] = &cluster.others(&primary)[..] else { panic!("not three servers") };
    for backup in [voter, candidate] {
        cluster.net.cut(&primary, backup);
        cluster.net.cut(backup, &primary);
    }
    // The candidate asks for votes once per election timeout, at a random moment. In several
    // rounds, at least one of its requests arrives early enough.
    for _ in 0..4 {
        cluster.kill(voter).await;
        let begun = Instant::now();
        cluster.start(voter).await;
        // Read the clock last, because the candidate may win as soon as the timeout has passed.
        let undisturbed =
            || !cluster.node(candidate).is_primary() || begun.elapsed() >= options.timing.election.0;
        throughout("no vote is given yet", options.timing.election.0, undisturbed).await;
    }
    let new = cluster.primary_among(&[voter, candidate]).await;
    assert_ne!(new, primary);
    cluster.finish().await;
}

/// Sending an entry takes longer than an election timeout here, because each connection is limited
/// to 3 MB/s.
#[tokio::test(start_paused = true)]
async fn heartbeats_do_not_wait_behind_large_entries() {
    let cluster = Cluster::start_with(Options::quick()).await;
    let slow = Duration::from_millis(1500);
    assert!(slow > Options::quick().timing.election.1 * 2);
    let primary = cluster.primary().await;
    let term = cluster.status(&primary).term;
    for backup in cluster.others(&primary) {
        cluster.net.limit(&primary, &backup, 3_000_000);
    }
    let begun = Instant::now();
    cluster.node(&primary).propose(tally::put("text", 4_500_000), within(10_000)).await.unwrap();
    assert!(begun.elapsed() >= slow, "the link is too fast for this test");
    for name in cluster.names() {
        assert_eq!(cluster.status(&name).term, term, "{name}");
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_large_entry_commits_over_slow_links() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    for follower in cluster.others(&primary) {
        cluster.net.limit(&primary, &follower, 500_000);
    }
    cluster.node(&primary).propose(tally::put("text", 4_000_000), within(20_000)).await.unwrap();
    cluster.finish().await;
}
