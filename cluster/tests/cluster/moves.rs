//! Members that move, and copies of their disks.

use std::time::Duration;

use quorate_cluster::error::Code;
use quorate_cluster::message::{BootId, Reply, Request};
use quorate_cluster::transport::lane::CallError;
use quorate_storage::raft_types::NodeInfo;

use crate::support::{Cluster, PATIENCE, eventually, throughout};

/// The copy may be unable to reach its original, and so to recognise itself.
#[tokio::test(start_paused = true)]
async fn the_primary_refuses_a_second_address_for_itself_and_for_a_live_follower() {
    let (cluster, [primary, follower, _]) = Cluster::three_by_role().await;
    for name in [&primary, &follower] {
        let status = cluster.status(name);
        let info = NodeInfo { peer: cluster.net.new_address(), ..status.info };
        let request = Request::StillMember {
            node_id: status.node_id,
            info,
            membership: None,
            listed_in: None,
            boot_id: None,
        };
        let answer = cluster.lane(&primary, status.node_id).call(&request, PATIENCE).await;
        assert!(matches!(&answer, Err(CallError::Peer(error)) if error.code == Code::Refused), "{answer:?}");
    }
    cluster.finish().await;
}

/// On the clone of a machine, the host name can lead to the clone itself.
#[tokio::test(start_paused = true)]
async fn every_server_recognises_a_second_process_under_the_address_of_a_member() {
    let (cluster, [primary, follower, other]) = Cluster::three_by_role().await;
    for (member, asked) in [(&primary, &follower), (&follower, &primary), (&follower, &other)] {
        let status = cluster.status(member);
        for (boot_id, is_clone) in [(Some(BootId(0)), true), (status.boot_id, false), (None, false)] {
            let (node_id, info) = (status.node_id, status.info.clone());
            let request = Request::StillMember { node_id, info, membership: None, listed_in: None, boot_id };
            let answer = cluster.lane(asked, node_id).call(&request, PATIENCE).await.unwrap();
            assert_eq!(matches!(answer, Reply::OriginalRuns(_)), is_clone, "{answer:?}");
        }
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_primary_names_the_original_to_a_copy_at_another_address() {
    let (cluster, [primary, follower, _]) = Cluster::three_by_role().await;
    let status = cluster.status(&follower);
    let (node_id, boot_id) = (status.node_id, Some(BootId(0)));
    let info = NodeInfo { peer: cluster.net.new_address(), ..status.info };
    let request = Request::StillMember { node_id, info, membership: None, listed_in: None, boot_id };
    let answer = cluster.lane(&primary, node_id).call(&request, PATIENCE).await.unwrap();
    assert!(
        matches!(&answer, Reply::OriginalRuns(peer) if *peer == cluster.address(&follower)),
        "{answer:?}"
    );
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_can_move_back_but_the_replica_that_it_left_behind_cannot_return() {
    let (mut cluster, [primary, moved, _]) = Cluster::three_by_role().await;
    let id = cluster.status(&moved).node_id;
    let listed = |cluster: &Cluster| cluster.node(&primary).members()[&id].peer.clone();
    let old = cluster.address(&moved);
    cluster.kill(&moved).await;
    let left_behind = cluster.disk(&moved).sim().copy();
    cluster.move_server(&moved);
    let new = cluster.address(&moved);
    cluster.start_ready(&moved).await;
    cluster.converge().await;
    cluster.kill(&moved).await;
    let current = cluster.disk(&moved).sim().copy();

    cluster.move_to(&moved, old.clone());
    cluster.disk(&moved).sim().restore(left_behind);
    cluster.start(&moved).await;
    throughout("the move stands", Duration::from_secs(10), || listed(&cluster) == new).await;
    assert!(cluster.node(&moved).seeking().iter().any(|member| member.cause.contains(&new)));

    cluster.kill(&moved).await;
    cluster.disk(&moved).sim().restore(current);
    cluster.start_ready(&moved).await;
    eventually("the member is back", async || listed(&cluster) == old).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_move_to_an_address_that_the_primary_cannot_reach_can_be_undone() {
    let (cluster, [primary, moved, _]) = Cluster::three_by_role().await;
    let status = cluster.status(&moved);
    cluster.kill(&moved).await;
    let info = NodeInfo { peer: cluster.net.new_address(), ..status.info };
    let request = Request::StillMember {
        node_id: status.node_id,
        info,
        membership: None,
        listed_in: None,
        boot_id: None,
    };
    cluster.lane(&primary, status.node_id).call(&request, PATIENCE).await.unwrap_err();
    cluster.start_ready(&moved).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_crashes_as_its_move_commits_can_return_to_its_old_address() {
    let (mut cluster, [primary, moved, _]) = Cluster::three_by_role().await;
    let id = cluster.status(&moved).node_id;
    let listed = |cluster: &Cluster, by: &str| cluster.node(by).members()[&id].peer.clone();
    let old = cluster.address(&moved);
    cluster.converge().await;
    cluster.kill(&moved).await;
    cluster.move_server(&moved);
    cluster.net.delay(&primary, &moved, Duration::from_millis(60));
    cluster.start(&moved).await;
    eventually("the primary has the move", async || listed(&cluster, &primary) != old).await;
    assert_eq!(listed(&cluster, &moved), old);
    cluster.kill(&moved).await;

    cluster.net.heal();
    cluster.move_to(&moved, old.clone());
    cluster.start_ready(&moved).await;
    eventually("the member is back", async || listed(&cluster, &primary) == old).await;
    let mark = cluster.dir(&moved).join(format!("node/moving-{id}"));
    eventually("its move is over", async || !cluster.disk(&moved).fs().exists(&mark).unwrap()).await;
    cluster.finish().await;
}
