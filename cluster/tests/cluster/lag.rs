//! Followers that hear the primary, but do not keep up with it.

use std::time::Duration;

use quorate_cluster::message::MemberOp;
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
