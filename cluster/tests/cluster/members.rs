//! The membership operations: join, move, wipe, promote, demote, remove and transfer, each with its
//! compare-and-set.

use std::time::Duration;

use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_cluster::message::{JoinRequest, MemberOp, MembersReply, MembersRequest, Request};
use quorate_cluster::node::{Node, parse_cluster_id};
use quorate_cluster::transport::frame::Route;
use quorate_cluster::transport::lane::{CallError, Lane};
use tokio::time::Instant;

use crate::support::client::{Client, Load};
use crate::support::{Cluster, Options, PATIENCE, eventually, tally, throughout, within};

pub(crate) async fn change(
    node: &Node,
    op: MemberOp,
    name: &str,
    if_membership: &str,
) -> Result<MembersReply, NodeError> {
    let if_membership = Some(if_membership.to_owned());
    let request = MembersRequest { if_membership, ..MembersRequest::new(op, name) };
    node.change_members(request, within(10_000)).await
}

#[tokio::test(start_paused = true)]
async fn a_transfer_of_leadership_needs_no_election_timeout() {
    let cluster = Cluster::start_three().await;
    let load = Load::start(&cluster.nodes, 2).await;
    for target in ["S2", "S3", "S1"] {
        // Read the term from the primary, because a follower may not know it yet.
        let term = cluster.status(&cluster.primary().await).term;
        let begun = Instant::now();
        let reply = cluster.change(MemberOp::Transfer, target).await;
        assert!(begun.elapsed() < Options::default().timing.election.0, "{:?}", begun.elapsed());
        assert_eq!(reply.primary.as_deref(), Some(target));
        assert_eq!(cluster.primary().await, target);
        assert_eq!(cluster.status(target).term, term + 1);
    }
    // Without a name, leadership goes to any server that can take it.
    let begun = Instant::now();
    cluster.change(MemberOp::Transfer, "").await;
    assert!(begun.elapsed() < Options::default().timing.election.0, "{:?}", begun.elapsed());
    assert_ne!(cluster.primary().await, "S1");
    load.finish(&cluster).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_is_based_on_an_old_membership_fails() {
    let (cluster, [primary, backup, _]) = Cluster::three_by_role().await;
    let node = cluster.node(&backup);
    let old = node.cluster_status().await.unwrap().membership;
    let new = change(&node, MemberOp::Demote, &backup, &old).await.unwrap();
    assert_ne!(new.membership, old);
    assert_eq!((new.voters.len(), &new.learners), (2, &vec![backup.clone()]));
    for op in [MemberOp::Promote, MemberOp::Demote, MemberOp::Remove, MemberOp::Transfer] {
        let error = change(&node, op, &backup, &old).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Changed, Attempt::NotApplied), "{op:?}: {error:?}");
        assert!(error.detail.contains(&new.membership), "the error has the current membership: {error}");
    }
    let error = change(&node, MemberOp::Promote, &backup, "soon").await.unwrap_err();
    assert_eq!(error.code, Code::BadRequest, "{error:?}");
    // Of two changes that are based on the same membership, at most one succeeds. The primary makes
    // them, because it refuses requests of a server that it has just removed.
    let node = cluster.node(&primary);
    let (a, b) = futures_util::future::join(
        change(&node, MemberOp::Promote, &backup, &new.membership),
        change(&node, MemberOp::Remove, &backup, &new.membership),
    )
    .await;
    assert!(a.is_ok() ^ b.is_ok(), "{a:?} {b:?}");
    let error = a.and(b).unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::Changed, Attempt::NotApplied), "{error:?}");
    if !cluster.node(&primary).cluster_status().await.unwrap().members.iter().any(|m| m.info.name == backup) {
        cluster.kill(&backup).await;
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_learner_replaces_a_voter_in_one_change() {
    let (mut cluster, [primary, old, _]) = Cluster::three_by_role().await;
    cluster.join("S4").await;
    cluster.kill(&old).await;
    let node = cluster.node(&primary);
    let seen = node.cluster_status().await.unwrap().membership;
    let replace =
        MembersRequest { if_membership: Some(seen), ..MembersRequest::new(MemberOp::Replace, &old) };
    let request = |by| MembersRequest { by, ..replace.clone() };
    let error = node.change_members(request(None), within(10_000)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::BadRequest, Attempt::NotApplied), "{error:?}");
    let by = cluster.status("S4").node_id;
    let reply = node.change_members(request(Some(by)), within(10_000)).await.unwrap();
    assert!(reply.voters.len() == 3 && reply.voters.contains(&"S4".to_owned()), "{reply:?}");
    assert!(!reply.voters.contains(&old) && reply.learners.is_empty(), "{reply:?}");
    let error = node.change_members(request(Some(by)), within(10_000)).await.unwrap_err();
    assert_eq!(error.code, Code::Changed, "{error:?}");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_restarts_with_a_new_address_is_found_there() {
    let (mut cluster, [_, moved, _]) = Cluster::three_by_role().await;
    let node_id = cluster.status(&moved).node_id;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    cluster.kill(&moved).await;
    client.add().await;
    cluster.move_server(&moved);
    cluster.start(&moved).await;
    let address = cluster.address(&moved);
    eventually("all know the new address", async || {
        let mut known = true;
        for node in cluster.nodes.all() {
            let members = node.cluster_status().await.unwrap().members;
            known &= members.iter().any(|m| m.node_id == node_id && m.info.peer == address && m.voter);
        }
        known
    })
    .await;
    client.add().await;
    cluster.converge_on("hits", 3).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_server_comes_back_with_a_new_node_id_and_replaces_its_old_replica() {
    let (mut cluster, [_, wiped, _]) = Cluster::three_by_role().await;
    let old = cluster.status(&wiped).node_id;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    cluster.wipe(&wiped).await;
    cluster.start_ready(&wiped).await;
    let new = cluster.status(&wiped).node_id;
    assert!(new > old);
    assert!(!cluster.node(&wiped).is_voter());
    let reply = cluster.change(MemberOp::Promote, &wiped).await;
    assert_eq!((reply.voters.len(), reply.learners.len()), (3, 0), "{reply:?}");
    cluster.converge().await;
    let members = cluster.node(&wiped).cluster_status().await.unwrap().members;
    assert!(members.iter().all(|member| member.node_id != old && member.voter), "{members:?}");
    assert_eq!(tally::held(&cluster.node(&wiped), "hits"), 1);
    client.add().await;
    cluster.finish().await;
}

/// After a wipe, a server is a member twice: with its old replica, which never comes back, and with
/// the new one.
#[tokio::test(start_paused = true)]
async fn removing_a_wiped_server_that_has_joined_again_removes_its_old_replica() {
    let (mut cluster, [_, wiped, _]) = Cluster::three_by_role().await;
    cluster.wipe(&wiped).await;
    cluster.start_ready(&wiped).await;
    let reply = cluster.change(MemberOp::Remove, &wiped).await;
    assert_eq!((reply.voters.len(), reply.learners), (2, vec![wiped.clone()]));
    let reply = cluster.change(MemberOp::Remove, &wiped).await;
    assert_eq!((reply.voters.len(), reply.learners), (2, vec![]));
    cluster.kill(&wiped).await;
    cluster.finish().await;
}

/// Invariant 8, as far as the primary can see.
#[tokio::test(start_paused = true)]
async fn no_change_leaves_fewer_live_voters_than_a_quorum() {
    let (cluster, [primary, dead, live]) = Cluster::three_by_role().await;
    cluster.kill(&dead).await;
    let node = cluster.node(&primary);
    let membership = node.cluster_status().await.unwrap().membership;
    eventually("the primary knows that it is dead", async || {
        let refused = change(&node, MemberOp::Demote, &live, "1-1").await.unwrap_err();
        assert_eq!(refused.code, Code::Changed);
        node.cluster_status().await.unwrap().members.iter().any(|m| m.info.name == dead && m.status.is_none())
    })
    .await;
    // A server counts as alive for some seconds after its last answer.
    let is_refused = |e: NodeError| e.code == Code::Refused && e.detail.contains("not a voter that is alive");
    eventually("a transfer to the dead server is refused", async || {
        change(&node, MemberOp::Transfer, &dead, &membership).await.is_err_and(is_refused)
    })
    .await;
    for op in [MemberOp::Demote, MemberOp::Remove] {
        let error = change(&node, op, &live, &membership).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Refused, Attempt::NotApplied), "{error:?}");
        assert!(error.detail.contains("the cluster would stop"), "{error}");
    }
    // The dead server can be removed. Two of two voters are then alive.
    let reply = cluster.change(MemberOp::Remove, &dead).await;
    assert_eq!(reply.voters.len(), 2, "{reply:?}");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_transfers_leadership_before_it_is_removed() {
    let cluster = Cluster::start_three().await;
    let load = Load::start(&cluster.nodes, 2).await;
    let primary = cluster.primary().await;
    let reply = cluster.change(MemberOp::Remove, &primary).await;
    assert!(!reply.voters.contains(&primary) && reply.voters.len() == 2, "{reply:?}");
    let others = cluster.others(&primary);
    let new = cluster.primary_among(&others).await;
    assert_ne!(new, primary);
    // The removed server does not come back by itself.
    let members = || cluster.status(&new).term;
    let term = members();
    throughout("it causes no election", Duration::from_secs(4), || members() == term).await;
    cluster.kill(&primary).await;
    load.finish(&cluster).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_with_a_used_name_or_address_or_without_a_service_cannot_join() {
    let cluster = Cluster::start_with(Options::plain()).await;
    let route = Route { cluster: [0; 16], from: 0, to: 0 };
    let before = cluster.node("S1").cluster_status().await.unwrap().membership;
    let free = || cluster.net.new_address();
    for (name, address, service, cause) in [
        ("S1", free(), "tally", "already a live member"),
        ("S3", free(), "tally", "already a live member"),
        ("S9", cluster.address("S3"), "tally", "already a live member"),
        ("S9", free(), "chat", "lacks services that this cluster runs: tally"),
    ] {
        let mut info = cluster.info("S3");
        (info.name, info.peer) = (name.to_owned(), address);
        // The request may go to any server.
        for asked in cluster.names() {
            let lane = Lane::new(cluster.dial_as(&asked, 0), cluster.address(&asked), route);
            let request = Request::Join(JoinRequest {
                info: info.clone(),
                services: vec![service.to_owned()],
                former: None,
            });
            match lane.call(&request, Duration::from_secs(5)).await {
                Err(CallError::Peer(e)) if e.code == Code::Refused => {
                    assert!(e.detail.contains(cause), "{e}");
                }
                other => panic!("{name} through {asked}: {other:?}"),
            }
        }
    }
    assert_eq!(cluster.node("S1").cluster_status().await.unwrap().membership, before);
    cluster.finish().await;
}

/// A wiped server can get its new node id from a primary that never heard its old replica, and then
/// announce itself to one that did.
#[tokio::test(start_paused = true)]
async fn a_new_server_is_refused_for_good_only_if_its_namesake_still_answers() {
    let cluster = Cluster::start_with(Options::plain()).await;
    let [primary, _, name] = cluster.roles().await;
    let announce = Request::Announce { node_id: 9, info: cluster.info(&name) };
    let may_retry = async || match cluster.lane(&primary, 9).call(&announce, Duration::from_secs(5)).await {
        Err(CallError::Peer(e)) if e.detail.contains("already a live member") => e.retry_after_ms.is_some(),
        other => panic!("{other:?}"),
    };
    assert!(!may_retry().await);
    cluster.kill(&name).await;
    assert!(may_retry().await);
    cluster.finish().await;
}

/// A server of one cluster listens at the address of another cluster's server.
#[tokio::test(start_paused = true)]
async fn two_clusters_with_mixed_up_addresses_do_not_affect_each_other() {
    let ours = Cluster::start_with(Options::plain()).await;
    let primary = ours.primary().await;
    let gone = ours.others(&primary).remove(0);
    ours.kill(&gone).await;
    let theirs = Cluster::single_at(&ours.net, ours.address(&gone), Options::plain()).await;

    // The foreign server rejects our primary's requests and names the cause.
    let id = parse_cluster_id(ours.node(&primary).cluster_id()).unwrap();
    let node_id = ours.status(&primary).node_id;
    for to in [1, 3] {
        let route = Route { cluster: id, from: node_id, to };
        let lane = Lane::new(ours.dial_as(&primary, node_id), theirs.address("S1"), route);
        let error = lane.call(&Request::Status, Duration::from_secs(5)).await.unwrap_err();
        assert!(matches!(&error, CallError::Peer(e) if e.code == Code::Misdirected), "{error:?}");
        assert!(error.to_string().contains("two clusters' addresses are mixed up"), "{error}");
    }
    let (term, membership) =
        (theirs.status("S1").term, theirs.node("S1").cluster_status().await.unwrap().membership);
    let mut client = Client::open(&ours.nodes, "hits").await;
    let mut other = Client::open(&theirs.nodes, "hits").await;
    for _ in 0..50 {
        client.add().await;
        other.add().await;
    }
    assert_eq!(theirs.status("S1").term, term);
    assert_eq!(theirs.node("S1").cluster_status().await.unwrap().membership, membership);
    theirs.finish().await;
    ours.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_joins_although_one_address_belongs_to_another_cluster_now() {
    // Peers are tried in the order of their addresses, so the other cluster comes first.
    let theirs = Cluster::single(Options::default()).await;
    let mut ours = Cluster::single_at(&theirs.net, theirs.net.new_address(), Options::default()).await;
    ours.join_misled("S2", &theirs.address("S1")).await;
    let reply = ours.change(MemberOp::Promote, "S2").await;
    assert_eq!(reply.voters, ["S1", "S2"]);
    assert_eq!(theirs.node("S1").cluster_status().await.unwrap().members.len(), 1);
    theirs.finish().await;
    ours.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_finds_only_another_cluster_fails_with_the_cause() {
    let mut ours = Cluster::start_with(Options { servers: 2, ..Options::plain() }).await;
    ours.kill("S1").await;
    ours.kill("S2").await;
    let theirs = Cluster::single_at(&ours.net, ours.address("S1"), Options::plain()).await;
    ours.move_server("S2");
    ours.start("S2").await;
    let cause = tokio::time::timeout(PATIENCE, ours.node("S2").failed()).await.unwrap();
    assert!(cause.cause.contains("two clusters' addresses are mixed up"), "{cause}");
    assert!(cause.cause.contains(&ours.address("S1")), "{cause}");
    theirs.finish().await;
    // The server is unchanged and works when its own cluster is back.
    ours.kill("S2").await;
    ours.start("S1").await;
    ours.start("S2").await;
    ours.finish().await;
}

/// The peer's disk may only be unmounted.
#[tokio::test(start_paused = true)]
async fn a_server_that_finds_only_an_empty_peer_waits_for_its_cluster() {
    let mut cluster = Cluster::start_with(Options { servers: 2, ..Options::plain() }).await;
    cluster.kill_each(["S1", "S2"]).await;
    let empty = cluster.wait_empty_at(cluster.address("S1"));
    cluster.move_server("S2");
    cluster.start("S2").await;
    let failure = tokio::time::timeout(PATIENCE, cluster.node("S2").failed()).await;
    assert!(failure.is_err(), "{failure:?}");
    empty.abort();
    assert!(empty.await.unwrap_err().is_cancelled());
    cluster.start("S1").await;
    cluster.finish().await;
}

/// The manager decides by the members, and makes its change depend on the log id.
#[tokio::test(start_paused = true)]
async fn the_members_in_a_status_belong_to_its_log_id_even_if_they_change_meanwhile() {
    let mut cluster = Cluster::single(Options::default()).await;
    cluster.join("S2").await;
    let node = cluster.node("S1");
    let before = node.cluster_status().await.unwrap().membership;
    // The status waits for the answer of S2.
    cluster.net.isolate("S2");
    let (status, _) = tokio::join!(biased; node.cluster_status(), cluster.change(MemberOp::Remove, "S2"));
    let status = status.unwrap();
    assert_eq!((status.members.len(), status.membership), (2, before));
    cluster.kill("S2").await;
    cluster.finish().await;
}

/// A DNS name for all servers, as a container platform provides it, includes those that are joining.
#[tokio::test(start_paused = true)]
async fn a_server_joins_through_a_name_whose_first_address_is_its_own() {
    let mut cluster = Cluster::single(Options::default()).await;
    cluster.join_by_shared_name("S2").await;
    cluster.await_ready("S2").await;
    cluster.finish().await;
}
