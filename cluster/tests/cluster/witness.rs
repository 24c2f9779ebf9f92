//! The witness: it votes, and leads only while no other server can.

use std::time::Duration;

use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_cluster::message::{MemberOp, MembersRequest};

use crate::support::{Cluster, Options, eventually, tally, within};

/// Starts two data servers and the witness, all of them voters.
async fn two_and_a_witness() -> Cluster {
    let mut cluster = Cluster::start_with(Options { servers: 2, ..Options::default() }).await;
    cluster.join_as_voter("W").await;
    eventually("the witness votes", async || cluster.node("W").is_voter()).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn one_data_server_and_the_witness_continue_and_the_witness_serves_no_clients() {
    let cluster = two_and_a_witness().await;
    let refused = cluster.node("W").check_serves(Duration::ZERO).await.unwrap_err();
    assert_eq!((refused.code, refused.attempt), (Code::NotServing, Attempt::NotApplied), "{refused:?}");
    for _ in 0..2 {
        let old = cluster.primary_among(&["S1", "S2"]).await;
        cluster.kill(&old).await;
        let left = cluster.others(&old);
        let left = left.iter().find(|name| *name != "W").unwrap();
        let led = async || cluster.node(left).is_primary();
        eventually("the other data server leads", led).await;
        cluster.node(left).propose(tally::add("hits"), within(10_000)).await.unwrap();
        cluster.start_ready(&old).await;
    }
    assert_eq!(tally::held(&cluster.node(&cluster.primary_among(&["S1", "S2"]).await), "hits"), 2);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_witness_awaits_its_vote_only_beside_two_voters() {
    let mut cluster = Cluster::start_with(Options { servers: 2, ..Options::default() }).await;
    cluster.join("W").await;
    assert!(cluster.node("W").awaits_vote().unwrap());
    cluster.join_as_voter("S3").await;
    eventually("three data servers vote", async || !cluster.node("W").awaits_vote().unwrap()).await;
    cluster.finish().await;
}

/// A witness serves no clients, so an operator must not make it the primary.
#[tokio::test(start_paused = true)]
async fn leadership_cannot_be_transferred_to_a_witness() {
    let cluster = two_and_a_witness().await;
    let (primary, term) = (cluster.primary().await, cluster.status("W").term);
    let request = MembersRequest::new(MemberOp::Transfer, "W");
    for name in ["S1", "S2", "W"] {
        let refused = cluster.node(name).change_members(request.clone(), within(5000)).await.unwrap_err();
        assert_eq!((refused.code, refused.attempt), (Code::Refused, Attempt::NotApplied), "{refused:?}");
        assert!(refused.detail.contains("W is a witness"), "{refused}");
    }
    assert_eq!((cluster.primary().await, cluster.status("W").term), (primary, term));
    cluster.finish().await;
}

/// A cluster of witnesses would be unusable.
#[tokio::test(start_paused = true)]
async fn the_last_data_server_cannot_be_removed_and_a_witness_alone_reports_it() {
    let mut cluster = Cluster::start_with(Options { servers: 1, ..Options::default() }).await;
    cluster.join_as_voter("W").await;
    eventually("the witness votes", async || cluster.node("W").is_voter()).await;
    for op in [MemberOp::Demote, MemberOp::Remove] {
        let request = MembersRequest::new(op, "S1");
        let refused = cluster.node("W").change_members(request, within(5000)).await.unwrap_err();
        assert_eq!((refused.code, refused.attempt), (Code::Refused, Attempt::NotApplied), "{refused:?}");
        assert!(refused.detail.contains("only witnesses would vote"), "{refused}");
    }
    cluster.finish().await;
    // An older version may have left such a cluster.
    let mut cluster = Cluster::of_a_witness(Options::default()).await;
    let alone =
        |error: NodeError| error.code == Code::NotReady && error.detail.contains("witnesses are alone");
    eventually("it reports that it is alone", async || cluster.node("W").check_ready().is_err_and(alone))
        .await;
    let refused = cluster.node("W").check_serves(Duration::ZERO).await.unwrap_err();
    assert!(alone(refused.clone()), "{refused:?}");
    cluster.join_as_voter("S1").await;
    eventually("the data server leads", async || cluster.node("S1").is_primary()).await;
    cluster.finish().await;
}

/// One data server and the witness commit entries, and then the data server fails. The entries are
/// not lost: the witness leads for a moment and brings the other data server up to date.
#[tokio::test(start_paused = true)]
async fn a_witness_that_alone_has_all_entries_leads_until_a_data_server_has_them() {
    let cluster = two_and_a_witness().await;
    let first = cluster.primary_among(&["S1", "S2"]).await;
    let second = if first == "S1" { "S2" } else { "S1" };
    cluster.kill(second).await;
    for _ in 0..5 {
        cluster.node(&first).propose(tally::add("hits"), within(10_000)).await.unwrap();
    }
    cluster.kill(&first).await;
    cluster.start(second).await;
    eventually("the other one leads", async || cluster.node(second).is_primary()).await;
    // A new primary may still have to apply the last entries.
    eventually("it has all entries", async || tally::held(&cluster.node(second), "hits") == 5).await;
    cluster.start(&first).await;
    cluster.finish().await;
}
