//! Membership changes that run concurrently or are left half done.

use std::time::Duration;

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_cluster::node::{Node, Timing};
use quorate_storage::simulated::Part;

use crate::members::change;
use crate::support::client::Client;
use crate::support::{Cluster, Options, eventually, within};

/// Each change is based on the voters that it saw, so neither may undo the other.
#[tokio::test(start_paused = true)]
async fn two_concurrent_changes_are_both_made() {
    let mut cluster = Cluster::single(Options::default()).await;
    for name in ["S2", "S3"] {
        cluster.join(name).await;
    }
    let node = cluster.node("S1");
    let both = async |op: MemberOp| {
        let one = async |name: &str| {
            let request = MembersRequest::new(op, name.to_owned());
            node.change_members(request, within(20_000)).await.unwrap()
        };
        // Each change first contacts the server that it is about. So the change of S3 has read the
        // membership before the other change is done, and continues after it.
        cluster.net.delay("S1", "S3", Duration::from_millis(200));
        tokio::join!(one("S2"), one("S3"));
        cluster.net.heal();
        let members = node.cluster_status().await.unwrap().members;
        members
            .iter()
            .filter(|member| member.voter)
            .map(|member| member.info.name.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(both(MemberOp::Promote).await, ["S1", "S2", "S3"]);
    assert_eq!(both(MemberOp::Demote).await, ["S1"]);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_reply_to_a_change_shows_its_result() {
    let mut cluster = Cluster::single(Options::default()).await;
    cluster.join("S2").await;
    for _ in 0..100 {
        assert_eq!(cluster.change(MemberOp::Promote, "S2").await.voters, ["S1", "S2"]);
        assert_eq!(cluster.change(MemberOp::Demote, "S2").await.voters, ["S1"]);
    }
    cluster.finish().await;
}

/// Sends the primary a change and returns when its first step has reached the other servers. The
/// primary does not get their answers, and nothing waits for the change any more.
async fn begin(cluster: &Cluster, primary: &str, request: MembersRequest) {
    // The others cannot acknowledge the first step while their disks hang, but they answer heartbeats.
    let others = cluster.others(primary);
    let _hangs: Vec<_> = others.iter().map(|other| cluster.disk(other).hang(Part::Log)).collect();
    let before = cluster.status(primary).last_log;
    let node = cluster.node(primary);
    let if_membership = Some(node.cluster_status().await.unwrap().membership);
    let first_step = async {
        let arrived = async || others.iter().all(|other| cluster.status(other).last_log > before);
        eventually("the first step arrives", arrived).await;
        others.iter().for_each(|other| cluster.net.cut(other, primary));
    };
    tokio::select! {
        done = node.change_members(MembersRequest { if_membership, ..request.clone() }, within(20_000)) => {
            panic!("the change is already done: {done:?}")
        }
        () = first_step => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_is_finished_even_if_its_client_disconnects() {
    let (cluster, [primary, _, name]) = Cluster::three_by_role().await;
    begin(&cluster, &primary, MembersRequest::new(MemberOp::Demote, &name)).await;
    cluster.net.heal();
    let node = cluster.node(&primary);
    eventually("both steps are made", async || {
        let status = node.cluster_status().await.unwrap();
        !status.joint && status.members.iter().all(|member| member.voter == (member.info.name != name))
    })
    .await;
    cluster.finish().await;
}

/// Kills the primary between the two steps of a change, and restarts it. Returns the new primary,
/// which has the first step in its log.
async fn leave_half_done(cluster: &Cluster, request: MembersRequest) -> Node {
    let primary = cluster.primary().await;
    begin(cluster, &primary, request).await;
    cluster.net.isolate(&primary);
    cluster.kill(&primary).await;
    cluster.net.heal();
    cluster.start(&primary).await;
    let node = cluster.primary_node().await;
    assert!(node.cluster_status().await.unwrap().joint, "the new primary has finished the change by itself");
    node
}

/// Leaves the replacement of a follower by S4 half done. Returns the primary, and that follower.
async fn half_replaced() -> (Cluster, Node, String) {
    let (mut cluster, [.., name]) = Cluster::three_by_role().await;
    cluster.join("S4").await;
    let (node, by) = (Some(cluster.status(&name).node_id), Some(cluster.status("S4").node_id));
    let replace = MembersRequest { node, by, ..MembersRequest::new(MemberOp::Replace, &name) };
    let primary = leave_half_done(&cluster, replace).await;
    (cluster, primary, name)
}

#[tokio::test(start_paused = true)]
async fn the_next_change_finishes_one_that_was_left_half_done() {
    let (cluster, node, name) = half_replaced().await;
    let error = change(&node, MemberOp::Demote, &name, "1-1").await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::Changed, Attempt::NotApplied), "{error:?}");
    let joint = node.cluster_status().await.unwrap().membership;
    let reply = change(&node, MemberOp::Demote, &name, &joint).await.unwrap();
    assert_eq!((reply.voters.len(), &reply.learners), (3, &vec![name]), "{reply:?}");
    drop(node);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_joins_while_a_change_is_half_done() {
    let (mut cluster, node, name) = half_replaced().await;
    cluster.join("S5").await;
    let status = node.cluster_status().await.unwrap();
    assert!(status.joint, "a new learner changes no voters");
    let reply = change(&node, MemberOp::Demote, &name, &status.membership).await.unwrap();
    assert_eq!((reply.voters.len(), reply.learners), (3, vec![name, "S5".to_owned()]));
    drop(node);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_replacement_awaits_its_vote_but_a_spare_does_not() {
    let (mut cluster, [.., name]) = Cluster::three_by_role().await;
    cluster.join("S4").await;
    let awaits = |cluster: &Cluster, name: &str| cluster.node(name).awaits_vote().unwrap();
    assert!(!awaits(&cluster, "S4") && !awaits(&cluster, &name));
    cluster.wipe(&name).await;
    cluster.start_ready(&name).await;
    assert!(awaits(&cluster, &name));
    cluster.change(MemberOp::Promote, &name).await;
    eventually("it knows that it votes", async || !awaits(&cluster, &name)).await;
    cluster.change(MemberOp::Demote, &name).await;
    eventually("a learner sees the vacancy", async || awaits(&cluster, "S4")).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_half_done_removal_can_be_reversed() {
    let (cluster, node, name) = half_replaced().await;
    let joint = node.cluster_status().await.unwrap().membership;
    let reply = change(&node, MemberOp::Promote, &name, &joint).await.unwrap();
    assert_eq!((reply.voters.len(), reply.learners.len()), (4, 0), "{reply:?}");
    eventually("the cluster is repaired", async || node.cluster_status().await.unwrap().repaired).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_server_replaces_its_old_replica_after_a_half_done_change() {
    let ms = Duration::from_millis;
    // The timeouts are long, but short enough that the old replica counts as dead before the new
    // one gives up joining.
    let timing = Timing { heartbeat: ms(100), election: (ms(600), ms(1000)) };
    let mut cluster = Cluster::start_with(Options { timing, ..Options::default() }).await;
    let [.., wiped] = cluster.roles().await;
    let old = cluster.status(&wiped).node_id;
    cluster.wipe(&wiped).await;
    cluster.start_ready(&wiped).await;
    leave_half_done(&cluster, MembersRequest::new(MemberOp::Promote, &wiped)).await;
    let reply = cluster.change(MemberOp::Promote, &wiped).await;
    assert_eq!((reply.voters.len(), reply.learners.len()), (3, 0), "{reply:?}");
    let members = cluster.primary_node().await.cluster_status().await.unwrap().members;
    assert!(members.iter().all(|member| member.node_id != old && member.voter), "{members:?}");
    cluster.finish().await;
}

/// A learner replaces a dead voter, and the primary dies between the two steps of that change.
#[tokio::test(start_paused = true)]
async fn a_replacement_is_finished_after_the_primary_died_half_way() {
    let mut cluster = Cluster::start_three().await;
    cluster.join("S4").await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    let primary = cluster.primary().await;
    let dead = cluster.others(&primary).into_iter().find(|name| name != "S4").unwrap();
    let (old, new) = (cluster.status(&dead).node_id, cluster.status("S4").node_id);
    cluster.kill(&dead).await;
    client.add().await;
    let replace = MembersRequest::new(MemberOp::Replace, dead.clone());
    // Only one other old voter is running, so nothing can be committed before the primary is
    // back.
    let node = leave_half_done(&cluster, MembersRequest { node: Some(old), by: Some(new), ..replace }).await;
    client.add().await;
    let reply = node.change_members(MembersRequest::new(MemberOp::Finish, ""), within(20_000)).await.unwrap();
    assert!(reply.voters.contains(&"S4".to_owned()) && !reply.voters.contains(&dead), "{reply:?}");
    assert_eq!(reply.voters.len(), 3, "{reply:?}");
    client.add().await;
    drop(node);
    cluster.start_ready(&dead).await;
    cluster.converge_on("hits", client.acked()).await;
    cluster.finish().await;
}
