//! The failover after a detector's notice that the primary has died.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::message::MemberOp;
use quorate_cluster::node::Timing;
use quorate_storage::simulated::Part;
use tokio::time::Instant;

use crate::support::{Cluster, eventually, tally, throughout, within};

/// The primary's node id and term, as its detector knows them.
fn notice_of(cluster: &Cluster, primary: &str) -> (u64, u64) {
    let node = cluster.node(primary);
    (node.node_id(), node.leading_term().unwrap())
}

/// Delivers a notice to all `names` at once. Returns those that stand for election.
async fn notify(cluster: &Cluster, names: &[&String], (dead, term): (u64, u64)) -> Vec<String> {
    let stands =
        async |name: &&String| cluster.node(name).succeed(dead, term).await.unwrap().then(|| (*name).clone());
    join_all(names.iter().map(stands)).await.into_iter().flatten().collect()
}

#[tokio::test(start_paused = true)]
async fn the_survivor_with_the_longest_log_takes_over_before_any_time_out() {
    for lagging in [None, Some(0), Some(1)] {
        let (cluster, [old, a, b]) = Cluster::three_by_role().await;
        let survivors = [&a, &b];
        lagging.into_iter().for_each(|lagging: usize| cluster.net.cut(&old, survivors[lagging]));
        cluster.node(&old).propose(tally::add("hits"), within(5000)).await.unwrap();
        let notice = notice_of(&cluster, &old);
        cluster.kill(&old).await;
        let begun = Instant::now();
        let [new] = &notify(&cluster, &survivors, notice).await[..] else { panic!("not exactly one stands") };
        assert!(lagging.is_none_or(|lagging| survivors[lagging] != new));
        cluster.node(new).propose(tally::add("hits"), within(5000)).await.unwrap();
        assert!(begun.elapsed() < Timing::default().election.0, "{:?}", begun.elapsed());
        cluster.net.heal();
        cluster.start_ready(&old).await;
        cluster.converge_on("hits", 2).await;
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_notice_does_nothing_even_if_the_same_replica_leads_again() {
    let (cluster, [old, a, b]) = Cluster::three_by_role().await;
    let notice = notice_of(&cluster, &old);
    cluster.kill(&old).await;
    cluster.start_ready(&old).await;
    cluster.change(MemberOp::Transfer, &old).await;
    eventually("it leads again", async || cluster.node(&old).is_primary()).await;
    let term = cluster.status(&old).term;
    assert_eq!(notify(&cluster, &[&old, &a, &b], notice).await, [""; 0]);
    // Nor does a notice for a follower, or one that reaches only the living primary.
    assert_eq!(notify(&cluster, &[&old, &a, &b], (cluster.node(&a).node_id(), term)).await, [""; 0]);
    assert_eq!(notify(&cluster, &[&old], (notice.0, term)).await, [""; 0]);
    throughout("the term stays", Duration::from_secs(1), || cluster.status(&old).term == term).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn nobody_stands_without_a_quorum_and_the_time_outs_still_work() {
    let (cluster, [old, a, b]) = Cluster::three_by_role().await;
    let notice = notice_of(&cluster, &old);
    cluster.net.isolate(&b);
    cluster.kill(&old).await;
    assert_eq!(notify(&cluster, &[&a, &b], notice).await, [""; 0]);
    cluster.net.heal();
    cluster.primary().await;
    cluster.start_ready(&old).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_whose_disk_has_stalled_lets_the_other_take_over() {
    for stalled in [0, 1] {
        let (cluster, [old, a, b]) = Cluster::three_by_role().await;
        let survivors = [&a, &b];
        let disk = cluster.disk(survivors[stalled]).sim();
        disk.set_sync_time(Part::Log, Duration::from_secs(6));
        cluster.node(&old).propose(tally::add("hits"), within(5000)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(5500)).await;
        let notice = notice_of(&cluster, &old);
        cluster.kill(&old).await;
        assert_eq!(notify(&cluster, &survivors, notice).await, [survivors[1 - stalled].clone()]);
        disk.heal();
        cluster.start_ready(&old).await;
        cluster.finish().await;
    }
}
