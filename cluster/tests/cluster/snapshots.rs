//! Snapshots for followers that lag too far behind the log, including interrupted and damaged ones.

use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::message::{Request, SnapshotChunk};
use quorate_storage::raft_types::Vote;
use quorate_storage::simulated::Part;

use crate::support::client::Client;
use crate::support::disk::{Disk, Hang};
use crate::support::{Cluster, Options, eventually, tally, within};

const KEEP: u64 = 20;

/// Kills a follower, runs `work` without it, and waits until the others have purged the log entries
/// that it would need. Returns its name.
pub(crate) async fn leave_a_backup_behind(cluster: &Cluster, work: impl AsyncFnOnce()) -> String {
    let [_, behind, _] = cluster.roles().await;
    let last = cluster.status(&behind).last_log;
    cluster.kill(&behind).await;
    work().await;
    eventually("the others have purged what it needs", async || {
        cluster
            .nodes
            .all()
            .iter()
            .all(|node| node.state().log().range().is_some_and(|(first, _)| first > last + 1))
    })
    .await;
    behind
}

/// The sizes of the snapshot files that a server is receiving.
fn incoming(disk: &Disk) -> Vec<u64> {
    let files = disk.list("snapshots").into_iter();
    let files = files.filter(|file| file.file_name().unwrap().to_string_lossy().starts_with("incoming-"));
    files.map(|file| disk.fs().metadata(&file).unwrap().len).collect()
}

#[tokio::test(start_paused = true)]
async fn the_primary_keeps_its_log_while_a_server_installs_its_snapshot() {
    let cluster = Cluster::start_with(Options { log_keep: KEEP, ..Options::default() }).await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    let behind = leave_a_backup_behind(&cluster, async || client.add_times(100).await).await;
    let primary = cluster.primary_node().await;
    cluster.net.isolate(&behind);
    cluster.start(&behind).await;
    let hang = cluster.disk(&behind).hang(Part::Tables);
    cluster.net.heal();
    eventually("it builds the tables", async || cluster.node(&behind).state().write_time().is_some()).await;
    let (state, first) = (primary.state(), || primary.state().log().range().unwrap().0);
    let sent = state.last_flush().applied.unwrap().index;
    eventually("the primary has flushed many more entries", async || {
        primary.propose(tally::add("more"), within(5000)).await.unwrap();
        state.last_flush().applied.unwrap().index > sent + 20 * KEEP
    })
    .await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(first() <= sent + 1, "the log begins at {}, and the snapshot ends at {sent}", first());
    drop(hang);
    cluster.await_ready(&behind).await;
    eventually("it purges again", async || {
        primary.propose(tally::add("more"), within(5000)).await.unwrap();
        first() > sent + KEEP
    })
    .await;
    cluster.finish().await;
}

/// Returns a cluster, and a server that builds the tables of a snapshot of 20 MiB until the hang ends.
async fn start_a_slow_install() -> (Cluster, String, Hang) {
    let cluster = Cluster::start_with(Options { log_keep: 5, ..Options::default() }).await;
    let behind = leave_a_backup_behind(&cluster, async || cluster.put_texts(20, 1 << 20).await).await;
    cluster.net.isolate(&behind);
    cluster.start(&behind).await;
    cluster.node(&behind).state().flush().await.unwrap();
    let hang = cluster.disk(&behind).hang(Part::Tables);
    cluster.net.heal();
    let has_arrived = async || incoming(cluster.disk(&behind)).iter().any(|bytes| *bytes > 20 << 20);
    eventually("the snapshot has arrived", has_arrived).await;
    (cluster, behind, hang)
}

#[tokio::test(start_paused = true)]
async fn one_snapshot_is_enough_although_the_log_outgrows_its_limit_meanwhile() {
    let (cluster, behind, hang) = start_a_slow_install().await;
    let primary = cluster.primary_node().await;
    let files = || cluster.disk(primary.name()).list("snapshots");
    let sent = files();
    for _ in 0..260 {
        primary.propose(tally::put("text", 1 << 20), within(5000)).await.unwrap();
    }
    primary.propose(tally::add("hits"), within(5000)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.net.limit(primary.name(), &behind, 30_000_000);
    drop(hang);
    // A broken stream must not end the protection of its entries.
    tokio::time::sleep(Duration::from_secs(6)).await;
    cluster.net.reset(primary.name(), &behind);
    eventually("it catches up", async || tally::held(&cluster.node(&behind), "hits") == 1).await;
    assert_eq!(files(), sent);
    eventually("the log shrinks", async || primary.state().log().disk_bytes() <= 256 << 20).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn an_install_may_take_five_minutes_and_a_second_for_each_mib() {
    let (cluster, behind, hang) = start_a_slow_install().await;
    let files = || cluster.disk(&behind).list("snapshots");
    let first = files();
    tokio::time::sleep(Duration::from_secs(315)).await;
    assert_eq!(files(), first, "the primary has given up");
    eventually("the primary sends the snapshot again", async || files() != first).await;
    drop(hang);
    cluster.await_ready(&behind).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_lacks_purged_entries_gets_a_snapshot_with_the_sessions() {
    let cluster = Cluster::start_with(Options { log_keep: KEEP, ..Options::default() }).await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    let mut retried = client.next_add();
    let behind = leave_a_backup_behind(&cluster, async || {
        client.add_times(100).await;
        retried = client.next_add();
        let primary = cluster.primary().await;
        cluster.node(&primary).propose(retried.clone(), within(5000)).await.unwrap();
    })
    .await;
    let (purged, _) = cluster.primary_node().await.state().log().range().unwrap();
    cluster.start_ready(&behind).await;
    cluster.converge().await;
    eventually("its log begins where the snapshot ends", async || {
        cluster.node(&behind).state().log().range().is_none_or(|(first, _)| first >= purged)
    })
    .await;
    // A retry through the restored server gets the reply from before the snapshot.
    let outcome = cluster.node(&behind).propose(retried, within(5000)).await.unwrap();
    assert_eq!(tally::value(&outcome), 101);
    cluster.converge_on("hits", 101).await;
    assert!(incoming(cluster.disk(&behind)).is_empty(), "received files are left over");
    // The server can restart from the installed snapshot.
    cluster.restart(&behind).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_snapshot_is_sent_again() {
    let cluster = Cluster::start_with(Options { log_keep: KEEP, ..Options::default() }).await;
    let behind = leave_a_backup_behind(&cluster, async || cluster.put_texts(60, 100_000).await).await;
    let primary = cluster.primary().await;
    cluster.net.limit(&primary, &behind, 1_500_000);
    cluster.start(&behind).await;
    let disk = cluster.disk(&behind);
    // The snapshot has 6 MB and is sent in pieces of 1 MiB.
    let largest = || incoming(disk).into_iter().max();
    let half_way = async || largest().is_some_and(|bytes| (1_500_000..6_000_000).contains(&bytes));
    eventually("the snapshot is half there", half_way).await;
    let mut interrupted_at = 0;
    eventually("it begins again", async || {
        let Some(bytes) = largest() else { return false };
        // A reset between two pieces interrupts nothing, because the next piece uses a new
        // connection. So repeat it.
        if bytes > interrupted_at.max(1_500_000) {
            interrupted_at = bytes;
            cluster.net.reset(&primary, &behind);
        }
        bytes < 1_500_000
    })
    .await;
    eventually("the second attempt is half there", half_way).await;
    cluster.restart(&behind).await;
    cluster.converge().await;
    eventually("no received files are left over", async || incoming(disk).is_empty()).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_second_snapshot_waits_for_the_install_of_the_first() {
    let (cluster, [primary, target, _]) = Cluster::three_by_role().await;
    let node = cluster.node(&primary);
    let (file, _) = node.state().snapshot_file().await.unwrap();
    let bytes = Bytes::from(cluster.disk(&primary).fs().read(&file).unwrap());
    let lane = cluster.lane(&target, node.node_id());
    let vote = Vote::new_committed(cluster.status(&primary).term, node.node_id());
    let [first, second] = [1, 2].map(|transfer| {
        Request::Snapshot(SnapshotChunk { transfer, vote, offset: 0, bytes: bytes.clone(), last: true })
    });
    let hang = cluster.disk(&target).hang(Part::Tables);
    let limit = Duration::from_secs(10);
    let (first, second, ()) = tokio::join!(lane.call(&first, limit), lane.call(&second, limit), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(hang);
    });
    assert!(first.is_ok() && second.is_ok(), "{first:?}, {second:?}");
    cluster.finish().await;
}

/// A server rejects damaged snapshots and is not affected by them.
#[tokio::test(start_paused = true)]
async fn a_damaged_snapshot_is_rejected_and_the_server_keeps_running() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    let node = cluster.node(&primary);
    node.propose(tally::put("text", 300_000), within(5000)).await.unwrap();
    let (file, _) = node.state().snapshot_file().await.unwrap();
    let good = cluster.disk(&primary).fs().read(&file).unwrap();
    let target = cluster.others(&primary).remove(0);
    let before = cluster.status(&target);
    let lane = cluster.lane(&target, node.node_id());
    let vote = Vote::new_committed(before.term, cluster.status(&primary).node_id);
    let half = good.len() / 2;
    let flipped = [&good[..half], &[good[half] ^ 1], &good[half + 1..]].concat();
    let damaged =
        [flipped, good[..half].to_vec(), [&good[..], b"more"].concat(), b"no snapshot".to_vec(), Vec::new()];
    for (transfer, bytes) in (1 << 40..).zip(damaged) {
        let (length, bytes) = (bytes.len(), Bytes::from(bytes));
        let chunk = SnapshotChunk { transfer, vote, offset: 0, bytes, last: true };
        let refused = lane.call(&Request::Snapshot(chunk), Duration::from_secs(5)).await;
        assert!(refused.is_err(), "{length} damaged bytes were installed: {refused:?}");
    }
    let chunk = SnapshotChunk { transfer: 7, vote, offset: 1000, bytes: Bytes::from(good), last: true };
    let refused = lane.call(&Request::Snapshot(chunk), Duration::from_secs(5)).await;
    assert!(refused.is_err_and(|e| e.to_string().contains("a piece of the snapshot is missing")));
    assert!(cluster.node(&target).ready());
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    cluster.converge().await;
    assert!(cluster.status(&target).revision > before.revision);
    cluster.finish().await;
}

/// The primary's snapshot file is damaged on disk. The receiver notices, and the primary writes a
/// new file.
#[tokio::test(start_paused = true)]
async fn a_snapshot_file_that_is_damaged_on_the_primary_is_replaced() {
    let cluster = Cluster::start_with(Options { log_keep: KEEP, ..Options::default() }).await;
    let behind = leave_a_backup_behind(&cluster, async || cluster.put_texts(50, 10_000).await).await;
    let primary = cluster.primary().await;
    let (file, _) = cluster.node(&primary).state().snapshot_file().await.unwrap();
    let mut bytes = cluster.disk(&primary).fs().read(&file).unwrap();
    let half = bytes.len() / 2;
    bytes[half] ^= 1;
    cluster.disk(&primary).write(&file, &bytes);
    cluster.start_ready(&behind).await;
    cluster.finish().await;
}
