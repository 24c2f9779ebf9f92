//! Disks whose syncs fail or stall. After a failed sync, the server acknowledges nothing more,
//! reports the cause and stops, and does not retry. A server whose disk is only slow does not count
//! as dead.

use std::time::Duration;

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::message::{MemberOp, Reply, Request, SnapshotChunk};
use quorate_cluster::node::ReadLevel;
use quorate_machine::SystemCommand;
use quorate_storage::raft_types::Vote;
use quorate_storage::simulated::Part;

use crate::forgeries::forge;
use crate::snapshots::leave_a_backup_behind;
use crate::support::client::Client;
use crate::support::{Cluster, Options, PATIENCE, eventually, tally, throughout, within};

#[tokio::test(start_paused = true)]
async fn a_server_stops_before_failed_installs_use_up_its_descriptors() {
    let cluster = Cluster::single(Options::plain()).await;
    let node = cluster.primary_node().await;
    let (file, _) = node.state().snapshot_file().await.unwrap();
    cluster.disk(node.name()).sim().set_failing(Part::Tables, true);
    for builds in 1..=3 {
        assert!(node.state().build(file.clone()).await.is_err());
        let failure = tokio::time::timeout(Duration::from_secs(1), node.failed()).await.ok();
        let has_stopped = failure.map(|failure| failure.cause.contains("3 snapshots could not be installed"));
        assert_eq!(has_stopped, (builds == 3).then_some(true));
    }
}

#[tokio::test(start_paused = true)]
async fn the_cluster_continues_without_a_primary_whose_log_sync_fails() {
    let cluster = Cluster::start_three().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    let broken = cluster.primary().await;
    cluster.disk(&broken).sim().set_failing(Part::Log, true);
    client.add().await;
    let cause = tokio::time::timeout(PATIENCE, cluster.node(&broken).failed()).await.unwrap();
    assert!(cause.cause.contains("Input/output error"), "{cause}");
    // The real process would exit now.
    cluster.kill(&broken).await;
    cluster.primary().await;
    client.add().await;
    cluster.disk(&broken).sim().heal();
    cluster.start_ready(&broken).await;
    cluster.converge_on("hits", 3).await;
    cluster.finish().await;
}

/// The other servers acknowledge entries without this disk, and the primary would fill up with
/// entries that it cannot flush.
#[tokio::test(start_paused = true)]
async fn a_primary_transfers_leadership_if_only_its_own_disk_stalls() {
    let (cluster, [hung, ..]) = Cluster::three_by_role().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    let hang = cluster.disk(&hung).hang(Part::Log);
    let mut adds = 0;
    eventually("another server leads", async || {
        client.add().await;
        adds += 1;
        let others = cluster.others(&hung);
        others.iter().any(|name| cluster.node(name).is_primary())
    })
    .await;
    drop(hang);
    cluster.await_ready(&hung).await;
    cluster.converge_on("hits", adds).await;
    cluster.finish().await;
}

/// No client writes after the stall is noticed, so no commit shows that the other disks work.
#[tokio::test(start_paused = true)]
async fn a_primary_whose_disk_stalls_on_a_quiet_cluster_transfers_leadership() {
    let (cluster, [hung, ..]) = Cluster::three_by_role().await;
    let hang = cluster.disk(&hung).hang(Part::Log);
    cluster.node(&hung).propose(tally::add("hits"), within(5000)).await.unwrap();
    let new = cluster.primary_among(&cluster.others(&hung)).await;
    assert_eq!(
        tally::value(&cluster.node(&new).propose(tally::add("hits"), within(20_000)).await.unwrap()),
        2
    );
    drop(hang);
    cluster.finish().await;
}

/// Waits until another server than `old` is the primary and accepts writes.
async fn await_writes_at_successor(cluster: &Cluster, old: &str) {
    let new = cluster.node(&cluster.primary_among(&cluster.others(old)).await);
    tally::await_commit(&new, tally::add("hits")).await;
}

/// The log may be on another disk than the tables.
#[tokio::test(start_paused = true)]
async fn a_primary_that_cannot_flush_transfers_leadership() {
    let (cluster, [hung, ..]) = Cluster::three_by_role().await;
    let node = cluster.node(&hung);
    node.set("checkpoint-interval", "never", within(10_000)).await.unwrap();
    let hang = cluster.disk(&hung).hang(Part::Tables);
    tally::overload(&node).await;
    await_writes_at_successor(&cluster, &hung).await;
    drop(hang);
    cluster.finish().await;
}

/// The servers begin their flushes at different times, so a follower's may not have taken long yet.
#[tokio::test(start_paused = true)]
async fn a_primary_with_a_slow_flush_stays_until_a_follower_has_room_for_writes() {
    let (cluster, [slow, ..]) = Cluster::three_by_role().await;
    let node = cluster.node(&slow);
    node.set("checkpoint-interval", "never", within(10_000)).await.unwrap();
    let hang = cluster.disk(&slow).hang(Part::Tables);
    let clients = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let others =
            Vec::from_iter(cluster.others(&slow).iter().map(|name| cluster.disk(name).hang(Part::Tables)));
        tally::overload(&node).await;
        throughout("the primary stays", Duration::from_secs(10), || node.is_primary()).await;
        drop(others);
        await_writes_at_successor(&cluster, &slow).await;
        drop(hang);
    };
    let (flushed, ()) = tokio::join!(node.state().flush(), clients);
    flushed.unwrap();
    cluster.finish().await;
}

/// The first checkpoint starts the flush.
#[tokio::test(start_paused = true)]
async fn checkpoints_do_not_make_writes_wait_for_a_flush() {
    let (cluster, [hung, ..]) = Cluster::three_by_role().await;
    let node = cluster.node(&hung);
    let hang = cluster.disk(&hung).hang(Part::Tables);
    for _ in 0..3 {
        node.run_system(&SystemCommand::Checkpoint, within(100)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        node.propose(tally::add("hits"), within(100)).await.unwrap();
    }
    assert!(node.state().write_time().is_some() && node.is_primary());
    drop(hang);
    cluster.finish().await;
}

/// Among voters with equal logs, the primary prefers the highest node id.
#[tokio::test(start_paused = true)]
async fn two_servers_whose_tables_hang_do_not_pass_leadership_to_each_other() {
    let cluster = Cluster::start_with(Options { servers: 5, ..Options::default() }).await;
    cluster.change(MemberOp::Transfer, "S5").await;
    let hangs = ["S4", "S5"].map(|name| cluster.disk(name).hang(Part::Tables));
    let term = cluster.status("S5").term;
    tally::overload(&cluster.node("S5")).await;
    await_writes_at_successor(&cluster, "S5").await;
    assert_eq!(cluster.status("S1").term, term + 1, "the first successor works");
    drop(hangs);
    cluster.finish().await;
}

fn cut_both_ways(cluster: &Cluster, a: &str, b: &str) {
    cluster.net.cut(a, b);
    cluster.net.cut(b, a);
}

/// Nothing commits, and the follower that hears the primary votes for nobody else.
#[tokio::test(start_paused = true)]
async fn a_primary_whose_disk_stalls_hands_over_to_a_quorum_that_it_does_not_reach() {
    let (cluster, [hung, ..]) = Cluster::three_by_role().await;
    let others = cluster.others(&hung);
    cut_both_ways(&cluster, &hung, &others[0]);
    let hang = cluster.disk(&hung).hang(Part::Log);
    tally::await_commit(&cluster.node(&others[1]), tally::add("hits")).await;
    drop(hang);
    cluster.finish().await;
}

/// A snapshot needs a flush, which needs both parts of the disk. The only follower that the primary
/// reaches cannot take over, so the other one must be elected.
#[tokio::test(start_paused = true)]
async fn a_primary_that_cannot_write_the_snapshot_that_its_quorum_needs_steps_down() {
    for (part, reaches_all) in [(Part::Log, true), (Part::Log, false), (Part::Tables, false)] {
        let cluster = Cluster::start_with(Options { log_keep: 1, ..Options::default() }).await;
        let hung = cluster.primary().await;
        let node = cluster.node(&hung);
        let behind = leave_a_backup_behind(&cluster, async || {
            for _ in 0..10 {
                node.propose(tally::add("hits"), within(5000)).await.unwrap();
            }
        })
        .await;
        // The snapshot must flush this write.
        node.propose(tally::add("hits"), within(5000)).await.unwrap();
        let other = cluster.others(&hung).remove(0);
        let hang = cluster.disk(&hung).hang(part);
        cluster.start(&behind).await;
        if !reaches_all {
            cut_both_ways(&cluster, &hung, &other);
        }
        node.propose(tally::add("hits"), within(1000)).await.unwrap_err();
        tally::await_commit(&cluster.node(&other), tally::add("hits")).await;
        drop(hang);
        cluster.finish().await;
    }
}

/// The primary's own disk works.
#[tokio::test(start_paused = true)]
async fn a_primary_that_reaches_too_few_working_disks_steps_down() {
    let cluster = Cluster::start_with(Options { servers: 5, ..Options::default() }).await;
    let primary = cluster.primary().await;
    let others = cluster.others(&primary);
    others[..2].iter().for_each(|other| cut_both_ways(&cluster, &primary, other));
    let hang = cluster.disk(&others[2]).hang(Part::Log);
    tally::await_commit(&cluster.node(&others[3]), tally::add("hits")).await;
    drop(hang);
    cluster.finish().await;
}

/// It could not vote for a successor, so reads would stop as well.
#[tokio::test(start_paused = true)]
async fn a_primary_whose_disk_stalls_stays_if_the_others_are_no_quorum() {
    let (cluster, [hung, ..]) = Cluster::three_by_role().await;
    let node = cluster.node(&hung);
    cluster.kill(&cluster.others(&hung)[0]).await;
    let hang = cluster.disk(&hung).hang(Part::Log);
    node.propose(tally::add("hits"), within(1000)).await.unwrap_err();
    throughout("it stays the primary", Duration::from_secs(15), || node.is_primary()).await;
    node.read_point(ReadLevel::Linearizable, within(1000)).await.unwrap();
    drop(hang);
    cluster.finish().await;
}

/// The syncs drift apart, so the followers often begin one while the primary's is stalled.
#[tokio::test(start_paused = true)]
async fn slow_disks_on_all_servers_cause_no_election() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    let term = cluster.status(&primary).term;
    for name in cluster.names() {
        let time = Duration::from_secs(if name == primary { 7 } else { 5 });
        cluster.disk(&name).sim().set_sync_time(Part::Log, time);
    }
    for _ in 0..40 {
        let _ = cluster.node(&primary).propose(tally::add("hits"), within(1000)).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert!(cluster.names().iter().all(|name| cluster.status(name).term == term));
    assert!(tally::held(&cluster.node(&primary), "hits") > 1);
    cluster.names().iter().for_each(|name| cluster.disk(name).sim().set_sync_time(Part::Log, Duration::ZERO));
    cluster.finish().await;
}

/// The primary would count the entries as durable there, and fence the server after a power cut.
#[tokio::test(start_paused = true)]
async fn a_snapshot_of_entries_that_are_not_synced_is_acknowledged_after_their_sync() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    let (node, slow) = (cluster.node(&primary), cluster.others(&primary).remove(0));
    let hang = cluster.disk(&slow).hang(Part::Log);
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    eventually("it knows the commit", async || tally::held(&cluster.node(&slow), "hits") == 1).await;
    node.state().flush().await.unwrap();
    let bytes =
        cluster.disk(&primary).fs().read(&node.state().snapshot_file().await.unwrap().0).unwrap().into();
    let vote = Vote::new_committed(cluster.status(&primary).term, node.node_id());
    let snapshot = Request::Snapshot(SnapshotChunk { transfer: 1, vote, offset: 0, bytes, last: true });
    let mut reply = Box::pin(forge(&cluster, &slow, node.node_id(), snapshot));
    let early = tokio::time::timeout(Duration::from_millis(500), &mut reply).await;
    assert!(early.is_err(), "acknowledged before the sync: {early:?}");
    drop(hang);
    assert!(matches!(reply.await, Ok(Reply::Snapshot(Some(_)))));
    cluster.finish().await;
}

/// The witnesses still commit, so the primary's log would grow without limit.
#[tokio::test(start_paused = true)]
async fn a_primary_whose_disk_stalls_rejects_writes_after_five_seconds_if_nobody_can_take_over() {
    let mut cluster = Cluster::single(Options::default()).await;
    for witness in ["W", "W2"] {
        cluster.join_as_voter(witness).await;
    }
    let primary = cluster.primary().await;
    let node = cluster.node(&primary);
    let hang = cluster.disk(&primary).hang(Part::Log);
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    // The followers may have committed the entry before the primary began its own sync.
    eventually("its sync has begun", async || node.state().log().sync_time().is_some()).await;
    throughout("it stays the primary", Duration::from_secs(5), || node.is_primary()).await;
    let before = cluster.status(&primary).last_log;
    // The deadline may pass in the middle of an attempt, whose outcome is then unknown.
    eventually("a write is rejected because the disk hangs", async || {
        let error = node.propose(tally::add("hits"), within(500)).await.unwrap_err();
        (error.code, error.attempt) == (Code::NotReady, Attempt::NotApplied)
            && error.detail.contains("the primary's disk hangs")
    })
    .await;
    assert_eq!(cluster.status(&primary).last_log, before, "its log grew");
    drop(hang);
    tally::await_commit(&node, tally::add("hits")).await;
    cluster.finish().await;
}

/// The primary needs its own disk for each commit. It commits, but too late for most clients.
#[tokio::test(start_paused = true)]
async fn a_primary_whose_syncs_keep_stalling_hands_over_only_to_faster_disks() {
    for is_shared in [false, true] {
        let (cluster, [primary, follower, hidden]) = Cluster::three_by_role().await;
        let slow = if is_shared { cluster.names() } else { vec![primary.clone()] };
        for name in &slow {
            cluster.disk(name).sim().set_sync_time(Part::Log, Duration::from_secs(3));
        }
        cluster.net.cut(&primary, &hidden);
        let node = cluster.node(&primary);
        for _ in 0..5 {
            // Its outcome depends on the moment of the transfer.
            let _ = node.propose(tally::add("hits"), within(5000)).await;
        }
        assert_eq!(node.is_primary(), is_shared);
        if !is_shared {
            cluster.primary().await;
            cluster.node(&follower).propose(tally::add("hits"), within(2000)).await.unwrap();
        }
        slow.iter().for_each(|name| cluster.disk(name).sim().heal());
        cluster.net.heal();
        drop(node);
        cluster.finish().await;
    }
}
