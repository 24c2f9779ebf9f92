//! Followers that hear the primary, but do not keep up with it.

use std::time::Duration;

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_storage::simulated::Part;
use tokio::time::sleep;

use crate::support::{Cluster, eventually, tally, within};

#[derive(Debug, Clone, Copy)]
enum Failover {
    Transfer,
    Notice,
    Election,
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_has_not_applied_its_log_is_not_ready_and_lets_the_other_lead() {
    for failover in [Failover::Transfer, Failover::Notice, Failover::Election] {
        for place in [0, 1] {
            let (cluster, [old, followers @ ..]) = Cluster::three_by_role().await;
            let (slow, other) = (cluster.node(&followers[place]), cluster.node(&followers[1 - place]));
            slow.state().skip().await;
            other.propose(tally::add("hits"), within(5000)).await.unwrap();
            eventually("it is not ready", async || !slow.ready()).await;
            let status = cluster.status(&old);
            if matches!(failover, Failover::Transfer) {
                cluster.change(MemberOp::Transfer, "").await;
            }
            cluster.kill(&old).await;
            if matches!(failover, Failover::Notice) {
                assert!(!slow.succeed(status.node_id, status.term).await.unwrap());
                assert!(other.succeed(status.node_id, status.term).await.unwrap());
            }
            tally::await_commit(&other, tally::add("hits")).await;
            assert!(other.is_primary(), "{failover:?}");
            slow.state().resume().await.unwrap();
            eventually("it is ready again", async || slow.ready()).await;
            cluster.start_ready(&old).await;
            cluster.finish().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn few_bytes_wait_for_the_disk_of_a_slow_follower() {
    let (cluster, [primary, slow, _]) = Cluster::three_by_role().await;
    let hang = cluster.disk(&slow).hang(Part::Log);
    for _ in 0..20 {
        cluster.node(&primary).propose(tally::put("text", 1 << 20), within(5000)).await.unwrap();
    }
    // The primary gives up its connection, and sends the entries again.
    sleep(Duration::from_secs(30)).await;
    let log = cluster.node(&slow).state().log().clone();
    let unsynced = log.mark().end - log.synced().end;
    assert!(unsynced <= 13 << 20, "{unsynced} bytes wait in memory");
    drop(hang);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn no_change_makes_the_quorum_depend_on_a_follower_that_lags() {
    let (cluster, [primary, slow, other]) = Cluster::three_by_role().await;
    let node = cluster.node(&primary);
    let hang = cluster.disk(&slow).hang(Part::Log);
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    eventually("it is not ready", async || !cluster.node(&slow).ready()).await;
    for op in [MemberOp::Demote, MemberOp::Remove] {
        let request = MembersRequest::new(op, other.clone());
        let error = node.change_members(request, within(20_000)).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Refused, Attempt::NotApplied), "{error}");
        node.propose(tally::add("hits"), within(5000)).await.unwrap();
    }
    drop((hang, node));
    assert_eq!(cluster.change(MemberOp::Demote, &other).await.voters.len(), 2);
    cluster.finish().await;
}

/// The manager asks for this change if the cluster has a witness.
#[tokio::test(start_paused = true)]
async fn a_dead_voter_keeps_its_vote_if_only_its_return_can_end_the_outage() {
    let (cluster, [primary, slow, dead]) = Cluster::three_by_role().await;
    let node = cluster.node(&primary);
    cluster.kill(&dead).await;
    let hang = cluster.disk(&slow).hang(Part::Log);
    node.propose(tally::add("hits"), within(1000)).await.unwrap_err();
    eventually("it is not ready", async || !cluster.node(&slow).ready()).await;
    let request = MembersRequest::new(MemberOp::Demote, dead.clone());
    let error = node.change_members(request, within(20_000)).await.unwrap_err();
    assert_eq!(error.attempt, Attempt::NotApplied, "{error}");
    cluster.start_ready(&dead).await;
    tally::await_commit(&node, tally::add("hits")).await;
    drop((hang, node));
    cluster.finish().await;
}
