//! Servers that lost log entries which they had acknowledged. They are detected and fenced, and
//! come back as new replicas without an operator. No acknowledged write is lost.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_cluster::message::raft::{Append, AppendReply};
use quorate_cluster::message::{MemberOp, MembersRequest, NodeStatus, Reply, Request};
use quorate_cluster::node::{StartError, parse_cluster_id};
use quorate_cluster::transport::server::{self, Handler, Local};
use quorate_storage::fence::{self, SET_ASIDE};
use quorate_storage::fs::Open;
use quorate_storage::node_disk::DiskError;
use quorate_storage::raft_types::NodeId;
use tokio::sync::watch;

use crate::support::client::{Client, Load};
use crate::support::disk::Disk;
use crate::support::{Cluster, Options, PATIENCE, eventually, tally, within};

const LOST: &str = "lost log entries that it had acknowledged";

/// Restarts `name` with an older copy of its directory, which lacks everything that it acknowledged
/// during `between`.
async fn revert(cluster: &Cluster, name: &str, between: impl AsyncFnOnce()) {
    cluster.kill(name).await;
    cluster.disk(name).keep_copy();
    cluster.start_ready(name).await;
    let primary = cluster.primary().await;
    let term = cluster.status(&primary).term;
    between().await;
    until_acknowledged(cluster, &primary, name).await;
    cluster.kill(name).await;
    cluster.disk(name).restore_copy();
    cluster.start(name).await;
    // A new primary would not know what was acknowledged to its predecessor.
    assert_eq!(cluster.status(&primary).term, term, "there was an election");
}

/// Waits until the voter `name` has acknowledged all entries. To have them in its log is not enough:
/// they may still wait for a sync, and a server may lose what it has not acknowledged.
async fn until_acknowledged(cluster: &Cluster, primary: &str, name: &str) {
    // Without the other follower, the primary needs this one for a commit.
    for other in cluster.others(primary).iter().filter(|other| *other != name) {
        cluster.net.cut(primary, other);
    }
    cluster.node(primary).propose(tally::add("acknowledged"), within(30_000)).await.unwrap();
    cluster.net.heal();
}

/// Checks that the server has fenced itself, that the primary reports it, and that the server does
/// not start again with this directory.
async fn check_fenced(cluster: &Cluster, name: &str, node_id: NodeId) {
    let node = cluster.node(name);
    let cause = tokio::time::timeout(PATIENCE, node.failed()).await.expect("the server does not fail");
    assert!(cause.cause.contains(LOST) && cause.cause.contains(name), "{cause}");
    assert_eq!(node.fence().unwrap().node_id, node_id);
    let error = node.propose(tally::add("refused"), within(1000)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::Failed, Attempt::NotApplied), "{error:?}");
    drop(node);
    // The real process would exit now.
    cluster.kill(name).await;
    // A follower asks the primary for this status.
    let other = cluster.others(name).remove(0);
    eventually("the primary reports the fenced member", async || {
        let status = cluster.node(&other).cluster_status().await.unwrap();
        let member = status.members.into_iter().find(|member| member.node_id == node_id).unwrap();
        assert!(!status.repaired, "the status claims that the cluster is repaired");
        member.fenced && member.reason.is_some_and(|reason| reason.contains(LOST))
    })
    .await;
    let Err(StartError::Disk(DiskError::Fenced { cause, .. })) = cluster.try_start(name).await else {
        panic!("{name} starts again with this directory")
    };
    assert!(cause.contains(LOST), "{cause}");
}

/// Starts the server as a new replica, and checks that it replaces the old one.
async fn rejoin(cluster: &Cluster, name: &str, node_id: NodeId) {
    cluster.rejoin(name).await;
    assert!(cluster.status(name).node_id > node_id, "node ids are never reused");
    let old_log = cluster.disk(name).list(&format!("{SET_ASIDE}/node-{node_id}/log"));
    assert!(!old_log.is_empty(), "the old replica is kept");
    let reply = cluster.change(MemberOp::Promote, name).await;
    assert_eq!((reply.voters.len(), reply.learners.len()), (3, 0), "{reply:?}");
    cluster.await_ready(name).await;
    eventually("no member is fenced any more", async || {
        let status = cluster.node(name).cluster_status().await.unwrap();
        status.members.iter().all(|member| !member.fenced && member.node_id != node_id)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_with_an_older_copy_of_its_directory_is_fenced_and_rejoins_under_load() {
    let cluster = Cluster::start_three().await;
    let load = Load::start(&cluster.nodes, 2).await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    let [.., name] = cluster.roles().await;
    revert(&cluster, &name, async || client.add_times(5).await).await;
    let node_id = cluster.status(&name).node_id;
    check_fenced(&cluster, &name, node_id).await;
    client.add().await;
    rejoin(&cluster, &name, node_id).await;
    load.finish(&cluster).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_comes_back_without_its_fence_file_is_fenced_again() {
    let (cluster, [.., name]) = Cluster::three_by_role().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    revert(&cluster, &name, async || client.add_times(5).await).await;
    let node_id = cluster.status(&name).node_id;
    check_fenced(&cluster, &name, node_id).await;
    cluster.disk(&name).fs().remove_file(&cluster.dir(&name).join(fence::FILE)).unwrap();
    cluster.start(&name).await;
    check_fenced(&cluster, &name, node_id).await;
    rejoin(&cluster, &name, node_id).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_caught_up_under_another_primary_also_follows_the_one_that_fenced_it() {
    let (cluster, [primary, other, name]) = Cluster::three_by_role().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    revert(&cluster, &name, async || client.add_times(5).await).await;
    check_fenced(&cluster, &name, cluster.status(&name).node_id).await;
    cluster.change(MemberOp::Transfer, &other).await;
    cluster.disk(&name).fs().remove_file(&cluster.dir(&name).join(fence::FILE)).unwrap();
    cluster.start(&name).await;
    cluster.converge().await;
    cluster.change(MemberOp::Transfer, &primary).await;
    client.add().await;
    cluster.converge_on("hits", client.acked()).await;
    cluster.finish().await;
}

/// Two of three servers have an acknowledged write, and one of them loses it. The primary must no
/// longer count that server, and reports that it cannot commit. It accepts writes again when the
/// third server is back.
#[tokio::test(start_paused = true)]
async fn the_primary_does_not_count_a_fenced_backup_towards_its_majority() {
    let (cluster, [primary, down, name]) = Cluster::three_by_role().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    revert(&cluster, &name, async || {
        cluster.kill(&down).await;
        client.add_times(5).await;
    })
    .await;
    let node_id = cluster.status(&name).node_id;
    check_fenced(&cluster, &name, node_id).await;
    let node = cluster.node(&primary);
    eventually("the primary says that it has no majority", async || !node.ready()).await;
    let error = node.propose(client.next_add(), within(500)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::NoPrimary, Attempt::NotApplied), "{error:?}");
    assert_eq!(node.status().unwrap().leader, None);
    drop(node);
    cluster.start(&down).await;
    client.add().await;
    rejoin(&cluster, &name, node_id).await;
    client.add().await;
    cluster.converge_on("hits", client.acked()).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_does_not_move_to_a_server_that_lost_entries() {
    let (cluster, [.., name]) = Cluster::three_by_role().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    revert(&cluster, &name, async || client.add_times(5).await).await;
    let primary = cluster.primary_among(&cluster.others(&name)).await;
    let node = cluster.node(&primary);
    let request = MembersRequest::new(MemberOp::Transfer, name.clone());
    eventually("the transfer is refused with the reason", async || {
        let error = node.change_members(request.clone(), within(5000)).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Refused, Attempt::NotApplied), "{error:?}");
        error.detail.contains(LOST)
    })
    .await;
    assert!(node.is_primary());
    client.add().await;
    drop(node);
    cluster.kill(&name).await;
    cluster.finish().await;
}

/// Answers like a server whose log is too short, before the primary has noticed that.
struct Behind(NodeStatus);

impl Handler for Behind {
    fn knows(&self, _: NodeId) -> bool {
        true
    }

    fn handle(&self, _: NodeId, request: Request) -> BoxFuture<'_, Result<Reply, NodeError>> {
        Box::pin(async move {
            match request {
                Request::Status => Ok(Reply::Status(Box::new(self.0.clone()))),
                _ => Err(NodeError::not_applied(Code::NotReady, "it has just started")),
            }
        })
    }

    fn check_append(&self, _: NodeId, _: &Append) -> Result<(), NodeError> {
        Err(NodeError::not_applied(Code::NotReady, "it has just started"))
    }

    fn append(&self, _: BoxStream<'static, Append>) -> BoxStream<'_, Result<AppendReply, NodeError>> {
        stream::empty().boxed()
    }
}

/// Replaces the server `name` with a [`Behind`] while `test` runs. The cluster must be one without keys.
async fn while_behind(cluster: &Cluster, name: &str, test: impl AsyncFnOnce()) {
    // Its last acknowledgement may not have arrived yet, but earlier ones have.
    let status = NodeStatus { last_log: 1, ..cluster.status(name) };
    cluster.kill(name).await;
    while_reporting(cluster, name, status, test).await;
    cluster.start(name).await;
}

/// Runs `test` while this status is the answer at the address of the stopped server `name`.
async fn while_reporting(cluster: &Cluster, name: &str, status: NodeStatus, test: impl AsyncFnOnce()) {
    let id = parse_cluster_id(cluster.node(&cluster.others(name)[0]).cluster_id()).unwrap();
    let local = Local { cluster: id, node: status.node_id };
    let listener = cluster.net.listen(name, &cluster.address(name));
    let stop = watch::Sender::new(false);
    let behind =
        tokio::spawn(server::serve(listener, None, local, Arc::new(Behind(status)), stop.subscribe()));
    test().await;
    stop.send_replace(true);
    behind.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leadership_does_not_move_to_a_server_that_lacks_entries_before_it_is_fenced() {
    let cluster = Cluster::start_with(Options::plain()).await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    let [primary, _, name] = cluster.roles().await;
    while_behind(&cluster, &name, async || {
        // The server still counts as alive for some seconds.
        let (node, request) = (cluster.node(&primary), MembersRequest::new(MemberOp::Transfer, name.clone()));
        let error = node.change_members(request, within(5000)).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Refused, Attempt::NotApplied), "{error:?}");
        let wanted = "has a log that ends at entry 1, although it acknowledged entry";
        assert!(error.detail.contains(wanted) && !error.detail.contains(LOST), "{error}");
        assert!(node.is_primary());
    })
    .await;
    client.add().await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_lacks_entries_is_not_promoted_before_it_is_fenced() {
    let cluster = Cluster::start_with(Options::plain()).await;
    let [primary, _, name] = cluster.roles().await;
    cluster.change(MemberOp::Demote, &name).await;
    cluster.converge().await;
    while_behind(&cluster, &name, async || {
        let request = MembersRequest::new(MemberOp::Promote, name.clone());
        let error = cluster.node(&primary).change_members(request, within(30_000)).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Refused, Attempt::NotApplied), "{error:?}");
        assert!(error.detail.contains("has not caught up"), "{error}");
    })
    .await;
    assert_eq!(cluster.change(MemberOp::Promote, &name).await.voters.len(), 3);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_does_not_count_on_a_voter_that_lacks_entries_before_it_is_fenced() {
    let cluster = Cluster::start_with(Options::plain()).await;
    let [primary, sound, behind] = cluster.roles().await;
    until_acknowledged(&cluster, &primary, &behind).await;
    while_behind(&cluster, &behind, async || {
        let request = MembersRequest::new(MemberOp::Remove, sound.clone());
        let error = cluster.node(&primary).change_members(request, within(30_000)).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Refused, Attempt::NotApplied), "{error:?}");
        assert!(error.detail.contains("the cluster would stop"), "{error}");
    })
    .await;
    cluster.finish().await;
}

/// Either the server itself or the primary notices that the log ends too early. In both cases no
/// data is lost.
#[tokio::test(start_paused = true)]
async fn a_backup_whose_log_was_cut_off_must_rejoin() {
    let (cluster, [primary, _, name]) = Cluster::three_by_role().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add_times(20).await;
    until_acknowledged(&cluster, &primary, &name).await;
    let (node_id, term) = (cluster.status(&name).node_id, cluster.status(&primary).term);
    cluster.kill(&name).await;
    lose_last_batches(cluster.disk(&name));
    match cluster.try_start(&name).await {
        Ok(()) => {
            assert_eq!(cluster.status(&primary).term, term, "there was an election");
            check_fenced(&cluster, &name, node_id).await;
            rejoin(&cluster, &name, node_id).await;
        }
        Err(StartError::Disk(DiskError::TailLost { .. })) => {
            assert!(
                !cluster.disk(&name).fs().exists(&cluster.dir(&name).join(SET_ASIDE)).unwrap(),
                "nothing was changed"
            );
            rejoin(&cluster, &name, node_id).await;
        }
        Err(error) => panic!("{error}"),
    }
    client.add().await;
    cluster.converge_on("hits", 21).await;
    cluster.finish().await;
}

/// Overwrites the end of the log with zeros, as if its last two syncs had not happened.
fn lose_last_batches(disk: &Disk) {
    let files =
        disk.list("log").into_iter().filter(|file| file.extension().is_some_and(|kind| kind == "wal"));
    let used = |file: &Path| disk.fs().read(file).unwrap().iter().rposition(|byte| *byte != 0);
    let (last, file) = files.rev().find_map(|file| Some((used(&file)?, file))).unwrap();
    let from = (last / 4096 - 1) * 4096;
    disk.fs().open(&file, Open::WRITE).unwrap().write_all_at(&[0; 8192], from as u64).unwrap();
}

/// openraft's leader does nothing more once it has started a transfer. Here the target cannot take
/// over, because it cannot connect to the primary.
#[tokio::test(start_paused = true)]
async fn the_cluster_still_works_after_a_failed_transfer() {
    let cluster = Cluster::start_three().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    let [primary, down, target] = cluster.roles().await;
    cluster.kill(&down).await;
    cluster.net.refuse_dials(&target, &primary);
    let node = cluster.node(&primary);
    let request = MembersRequest::new(MemberOp::Transfer, target.clone());
    eventually("a transfer begins", async || {
        let error = node.change_members(request.clone(), within(10_000)).await.unwrap_err();
        let begun = error.attempt == Attempt::Unknown;
        assert!(!begun || error.code == Code::Timeout, "{error:?}");
        begun
    })
    .await;
    let term = cluster.status(&primary).term;
    client.add().await;
    assert!(cluster.status(&primary).term >= term);
    assert!(cluster.node(&primary).is_primary(), "the target could not have won an election");
    drop(node);
    cluster.net.heal();
    cluster.start(&down).await;
    cluster.converge_on("hits", 2).await;
    cluster.finish().await;
}

/// A snapshot that is under way when the loss is noticed makes the log whole again.
#[tokio::test(start_paused = true)]
async fn a_change_does_not_count_on_a_fenced_voter_whose_log_is_whole() {
    let cluster = Cluster::start_with(Options::plain()).await;
    let [primary, sound, fenced] = cluster.roles().await;
    let status = NodeStatus { last_log: u64::MAX, ..cluster.status(&fenced) };
    revert(&cluster, &fenced, async || ()).await;
    check_fenced(&cluster, &fenced, status.node_id).await;
    while_reporting(&cluster, &fenced, status, async || {
        let request = MembersRequest::new(MemberOp::Remove, sound.clone());
        let error = cluster.node(&primary).change_members(request, within(30_000)).await.unwrap_err();
        assert!(error.detail.contains("the cluster would stop"), "{error}");
    })
    .await;
    tally::await_commit(&cluster.node(&primary), tally::add("hits")).await;
}
