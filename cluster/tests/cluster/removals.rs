//! Removed servers learn of their removal, and serve no requests. They rejoin only on request, and never after a
//! final removal. These clusters record one only after `finalize`.

use std::time::Duration;

use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_cluster::failure::FailureKind;
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_cluster::node::{JoinError, ReadLevel, StartError, Timing};
use quorate_storage::node_disk::DiskError;
use tokio::time::{Instant, timeout};

use crate::support::client::Client;
use crate::support::{Cluster, Options, PATIENCE, eventually, tally, throughout, within};

/// Longer than any test waits.
const TOO_LONG: Duration = Duration::from_secs(600);

/// Waits until the server `name` knows that it was removed.
async fn learns_of_removal(cluster: &Cluster, name: &str) {
    // A late heartbeat makes the server consider itself a member again for a moment, so check both.
    let removed = eventually("it knows that it was removed", async || {
        cluster.node(name).is_removed() && cluster.node(name).primary_name().is_none()
    });
    if timeout(Duration::from_secs(20), removed).await.is_err() {
        let all: Vec<_> = cluster.names().iter().map(|name| cluster.status(name)).collect();
        panic!("{name} does not know that it was removed: {all:#?}");
    }
}

/// The server refuses every request with the cause and the address of the primary. It does so at
/// once: if it waited for the request's deadline, the test would run into [`PATIENCE`].
async fn check_serves_nothing(cluster: &Cluster, name: &str) {
    let requests = check_all_requests_fail(cluster, name);
    timeout(PATIENCE, requests).await.expect("all requests fail before their deadline");
    let status = cluster.status(name);
    assert_eq!((status.ready, status.leader), (false, None), "{status:?}");
}

async fn check_all_requests_fail(cluster: &Cluster, name: &str) {
    let node = cluster.node(name);
    let url = format!("http://{}", cluster.primary_among(&cluster.others(name)).await);
    let removed = |what: &str, error: NodeError| {
        assert_eq!((error.code, error.attempt), (Code::NotReady, Attempt::NotApplied), "{what}: {error:?}");
        assert_eq!(error.primary.as_deref(), Some(&*url), "{what}");
        for part in ["was removed from the cluster", &url, &format!("promote {name}"), "--join"] {
            assert!(error.detail.contains(part), "the error of {what} lacks {part:?}: {error}");
        }
    };
    let limit = || Instant::now() + TOO_LONG;
    for level in [ReadLevel::Linearizable, ReadLevel::Lease, ReadLevel::Stale { max_age: None }] {
        removed("a read", node.read_point(level, limit()).await.unwrap_err());
    }
    removed("a command", node.propose(tally::add("hits"), limit()).await.unwrap_err());
    removed("the wait for a primary", node.await_primary(TOO_LONG).await.unwrap_err());
    removed("the cluster's status", node.cluster_status().await.unwrap_err());
    removed("the log", node.log_page(1, 10, |_| true).await.unwrap_err());
    let request = MembersRequest::new(MemberOp::Promote, name.to_owned());
    removed("a change", node.change_members(request, limit()).await.unwrap_err());
    removed("readiness", node.check_ready().unwrap_err());
}

#[tokio::test(start_paused = true)]
async fn a_removed_server_knows_it_after_a_restart_and_can_be_added_again_with_its_data() {
    let mut cluster = Cluster::start_three().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    let [.., name] = cluster.roles().await;
    let node_id = cluster.status(&name).node_id;
    cluster.change(MemberOp::Remove, &name).await;
    learns_of_removal(&cluster, &name).await;
    check_serves_nothing(&cluster, &name).await;
    // The server does not consider itself a member again after three of the longest election
    // timeouts without a primary.
    let missed_after = Options::default().timing.election.1 * 3;
    throughout("it stays removed", missed_after * 2, || cluster.node(&name).is_removed()).await;
    // After a restart it still has the old membership. A new address does not make it a member
    // again.
    cluster.kill(&name).await;
    cluster.move_server(&name);
    cluster.start(&name).await;
    learns_of_removal(&cluster, &name).await;
    check_serves_nothing(&cluster, &name).await;
    let node = cluster.node(&name);
    throughout("it stays removed", Duration::from_secs(1), || node.is_removed()).await;
    let other = cluster.others(&name).remove(0);
    let members = cluster.node(&other).cluster_status().await.unwrap().members;
    assert!(members.iter().all(|member| member.info.name != name), "{members:?}");
    drop(node);

    let reply = cluster.change(MemberOp::Promote, &name).await;
    assert_eq!((reply.voters.len(), reply.learners.len()), (3, 0), "{reply:?}");
    cluster.await_ready(&name).await;
    assert!(!cluster.node(&name).is_removed());
    assert_eq!(cluster.status(&name).node_id, node_id);
    client.add().await;
    cluster.converge_on("hits", 2).await;
    cluster.finish().await;
}

/// The primary notifies the server. By itself the server would ask only after three of the longest
/// election timeouts without a primary, which are ten minutes here.
#[tokio::test(start_paused = true)]
async fn a_reachable_server_is_notified_of_its_removal_at_once() {
    let (mut cluster, [.., name]) = Cluster::three_by_role().await;
    let Timing { heartbeat, election: (shortest, _) } = Options::default().timing;
    cluster.restart_with(&name, Timing { heartbeat, election: (shortest, TOO_LONG / 3) }).await;
    cluster.change(MemberOp::Remove, &name).await;
    learns_of_removal(&cluster, &name).await;
    check_serves_nothing(&cluster, &name).await;
    cluster.kill(&name).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_can_be_added_again_right_after_its_removal() {
    let (cluster, [.., name]) = Cluster::three_by_role().await;
    cluster.change(MemberOp::Remove, &name).await;
    let reply = cluster.change(MemberOp::Promote, &name).await;
    assert_eq!((reply.voters.len(), reply.learners.len()), (3, 0), "{reply:?}");
    cluster.await_ready(&name).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_that_was_removed_while_partitioned_learns_of_it_later() {
    let (cluster, [old, ..]) = Cluster::three_by_role().await;
    cluster.net.isolate(&old);
    let others = cluster.others(&old);
    let new = cluster.node(&cluster.primary_among(&others).await);
    let request = MembersRequest::new(MemberOp::Remove, old.clone());
    eventually("it is removed", async || new.change_members(request.clone(), within(5000)).await.is_ok())
        .await;
    cluster.net.heal();
    learns_of_removal(&cluster, &old).await;
    check_serves_nothing(&cluster, &old).await;
    cluster.kill(&old).await;
    cluster.finish().await;
}

/// The latest membership that the server knows will never be committed. It must learn of its
/// removal without a further membership change.
#[tokio::test(start_paused = true)]
async fn a_removed_server_whose_return_was_not_committed_learns_that_it_is_still_removed() {
    let cluster = Cluster::start_with(Options { servers: 4, ..Options::default() }).await;
    let old = cluster.primary().await;
    let name = cluster.others(&old).pop().unwrap();
    cluster.change(MemberOp::Remove, &name).await;
    learns_of_removal(&cluster, &name).await;
    cluster.net.isolate(&old);
    cluster.net.isolate(&name);
    cluster.net.heal_between(&old, &name);
    let back = MembersRequest::new(MemberOp::Promote, name.clone());
    let node = cluster.node(&old);
    let change = tokio::spawn(async move { node.change_members(back, within(10_000)).await });
    eventually("it hears that it was added again", async || !cluster.node(&name).is_removed()).await;
    let majority: Vec<_> = cluster.others(&old).into_iter().filter(|other| *other != name).collect();
    cluster.primary_among(&majority).await;
    cluster.net.heal();
    learns_of_removal(&cluster, &name).await;
    let error = change.await.unwrap().unwrap_err();
    assert_eq!(error.attempt, Attempt::Unknown, "{error:?}");
    check_serves_nothing(&cluster, &name).await;
    cluster.kill(&name).await;
    cluster.finish().await;
}

/// A server without a primary must not conclude that it was removed.
#[tokio::test(start_paused = true)]
async fn a_partitioned_server_still_considers_itself_a_member() {
    let (cluster, [.., name]) = Cluster::three_by_role().await;
    cluster.net.isolate(&name);
    let node = cluster.node(&name);
    eventually("it knows no primary", async || node.primary_name().is_none()).await;
    throughout("it still considers itself a member", Duration::from_secs(2), || !node.is_removed()).await;
    let error = node.check_ready().unwrap_err();
    assert_eq!(error.code, Code::NoPrimary, "{error:?}");
    cluster.finish().await;
}

/// A server that has just started fails immediately instead of waiting for a primary, because
/// another server may have one.
#[tokio::test(start_paused = true)]
async fn a_started_server_without_a_primary_fails_requests_at_once() {
    let (cluster, [.., name]) = Cluster::three_by_role().await;
    cluster.kill(&name).await;
    cluster.net.isolate(&name);
    cluster.start(&name).await;
    let node = cluster.node(&name);
    let answer = timeout(PATIENCE, node.await_primary(TOO_LONG)).await;
    let error = answer.expect("an answer before the deadline").unwrap_err();
    drop(node);
    assert_eq!((error.code, error.attempt), (Code::NotReady, Attempt::NotApplied), "{error:?}");
    assert!(error.detail.contains("hears no primary"), "{error}");
    cluster.finish().await;
}

/// The server stops, the cluster does not take it back, and its directory does not start again.
async fn check_stops_for_good(cluster: &Cluster, name: &str) {
    let failure = timeout(PATIENCE, cluster.node(name).failed()).await.expect("the server stops");
    assert_eq!(failure.kind, FailureKind::OnlyCopy, "{failure}");
    cluster.kill(name).await;
    let primary = cluster.primary_node().await;
    for op in [MemberOp::Promote, MemberOp::TakeBack] {
        let error = primary.change_members(MembersRequest::new(op, name), within(5_000)).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::NotFound, Attempt::NotApplied), "{error:?}");
    }
    let started = cluster.try_start_as(name, true).await;
    assert!(matches!(started, Err(StartError::Disk(DiskError::OnlyCopy { .. }))), "{started:?}");
}

#[tokio::test(start_paused = true)]
async fn a_removal_by_name_is_final_for_the_directory_but_not_for_the_name() {
    for role in 0..2 {
        let mut cluster = Cluster::start_three().await;
        cluster.finalize().await;
        let name = cluster.roles().await[role].clone();
        cluster.change(MemberOp::Remove, &name).await;
        check_stops_for_good(&cluster, &name).await;

        cluster.wipe(&name).await;
        cluster.start_ready(&name).await;
        let primary = cluster.primary_node().await;
        let change = async |op| primary.change_members(MembersRequest::new(op, &name), within(20_000)).await;
        change(MemberOp::Retire).await.unwrap();
        let reply = change(MemberOp::Promote).await.unwrap();
        assert_eq!(reply.voters.len(), 3, "the earlier removal does not apply to the new replica");
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_was_down_learns_of_its_final_removal_from_a_later_primary() {
    for is_removed_by_manager in [false, true] {
        let cluster = Cluster::start_three().await;
        cluster.finalize().await;
        cluster.change(MemberOp::Transfer, "S1").await;
        let node = Some(cluster.status("S3").node_id);
        cluster.kill("S3").await;
        tokio::time::sleep(Options::default().timing.recent() * 2).await;
        if is_removed_by_manager {
            let request = MembersRequest { node, ..MembersRequest::new(MemberOp::Remove, "S3") };
            cluster.node("S1").change_members(request, within(5_000)).await.unwrap();
        }
        cluster.change(MemberOp::Remove, "S3").await;
        cluster.change(MemberOp::Transfer, "S2").await;
        cluster.start("S3").await;
        check_stops_for_good(&cluster, "S3").await;
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_retired_server_runs_until_it_is_removed_for_good() {
    let (cluster, [.., name]) = Cluster::three_by_role().await;
    cluster.finalize().await;
    cluster.change(MemberOp::Retire, &name).await;
    learns_of_removal(&cluster, &name).await;
    check_serves_nothing(&cluster, &name).await;
    let primary = cluster.primary_node().await;
    primary.change_members(MembersRequest::new(MemberOp::Remove, &name), within(5_000)).await.unwrap();
    check_stops_for_good(&cluster, &name).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_directory_does_not_rejoin_after_its_final_removal() {
    let mut cluster = Cluster::start_three().await;
    cluster.finalize().await;
    cluster.change(MemberOp::Transfer, "S1").await;
    cluster.kill("S3").await;
    cluster.change(MemberOp::Remove, "S3").await;
    cluster.disk("S3").fs().remove_dir_all(&cluster.dir("S3").join("log")).unwrap();
    let token = cluster.token().await;
    cluster.give_token("S3", token);
    let started = cluster.try_start_as("S3", true).await;
    assert!(matches!(started, Err(StartError::Join(JoinError::Refused { .. }))), "{started:?}");
    cluster.finish().await;
}
