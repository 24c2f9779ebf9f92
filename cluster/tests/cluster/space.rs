//! Disks with little room, and the limit of the log. A plan of the tally stands for a delete.

use std::time::Duration;

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_cluster::node::Node;
use quorate_machine::SystemCommand;
use quorate_storage::simulated::Part;
use tokio::time::{sleep, timeout};

use crate::support::{Cluster, Options, eventually, sessions, tally, within};

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 64 * MIB;
const SECOND: Duration = Duration::from_secs(1);

/// Returns the cluster, and the names of its servers with the primary first.
async fn start(servers: usize) -> (Cluster, Vec<String>) {
    // A log gives up its spare files when a low disk makes its files smaller. They have at least 1 MiB.
    let options = Options { log_keep: 50, log_file_bytes: 1_100 << 10, ..Options::plain() };
    let cluster = Cluster::start_with(Options { servers, disk_reserve: RESERVE, ..options }).await;
    cluster.finalize().await;
    let primary = cluster.primary().await;
    let names = [vec![primary.clone()], cluster.others(&primary)].concat();
    (cluster, names)
}

async fn put_mib(node: &Node) {
    node.propose(tally::put("text", MIB as usize), within(5000)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn remedies_and_expiry_work_whichever_disks_are_low() {
    // The free MiB of each server, and whether other writes continue.
    for (free, writes) in [
        ([20, 999, 999], true),
        ([999, 20, 999], true),
        ([999, 20, 20], false),
        ([48, 20, 999], false),
        ([20, 20, 20], false),
        ([2, 20, 20], false),
    ] {
        let (cluster, names) = start(3).await;
        for (name, mib) in names.iter().zip(free) {
            cluster.disk(name).sim().set_free(Some(mib * MIB));
        }
        sleep(5 * SECOND).await;
        for (name, _) in names.iter().zip(free).filter(|(_, mib)| *mib > 8) {
            let node = cluster.node(name);
            let steps = tally::held(&node, tally::STEPS);
            // They share a batch.
            let (write, remedy) = tokio::join!(
                node.propose(tally::add("hits"), within(5000)),
                node.propose(tally::plan(1, 500), within(5000))
            );
            remedy.unwrap();
            let rejected = write.err().map(|error| (error.code, error.attempt));
            assert_eq!(rejected, (!writes).then_some((Code::DiskFull, Attempt::NotApplied)), "{free:?}");
            let session = sessions::open(&node, 5 * SECOND).await;
            eventually("a tick does its work", async || tally::held(&node, tally::STEPS) > steps).await;
            eventually("the session expires", async || !sessions::is_open(&node, session)).await;
        }
        names.iter().for_each(|name| cluster.disk(name).sim().set_free(None));
        tally::await_commit(&cluster.node(&names[0]), tally::add("hits")).await;
        cluster.finish().await;
    }
}

/// The simulated time only passes while no task spins.
#[tokio::test(start_paused = true)]
async fn a_primary_whose_log_has_failed_pauses_between_its_attempts_to_step_down() {
    let (cluster, names) = start(3).await;
    let primary = cluster.node(&names[0]);
    cluster.disk(&names[0]).sim().set_free(Some(0));
    for _ in 0..8 {
        let _ = primary.propose(tally::put("text", MIB as usize), within(10)).await;
    }
    timeout(SECOND, primary.failed()).await.expect("the write to the log fails");
    sleep(5 * SECOND).await;
    drop(primary);
    cluster.kill(&names[0]).await;
    tally::await_commit(&cluster.node(&names[1]), tally::add("hits")).await;
}

#[tokio::test(start_paused = true)]
async fn remedies_that_bring_data_get_a_part_of_the_reserve_in_each_shortage() {
    let (cluster, names) = start(1).await;
    let primary = cluster.node(&names[0]);
    let put = async |number: u64, bytes: u64| {
        primary.propose(tally::put(&format!("{}{number}", tally::RESULT), bytes as usize), within(5000)).await
    };
    for first in [0, 100] {
        cluster.disk(&names[0]).sim().set_free(Some(RESERVE - MIB));
        sleep(5 * SECOND).await;
        for number in first..first + 8 {
            put(number, MIB).await.unwrap();
        }
        let error = put(first + 8, MIB).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::DiskFull, Attempt::NotApplied));
        put(first, 100).await.unwrap();
        put(first + 8, MIB).await.expect("the small text has made room");
        cluster.disk(&names[0]).sim().set_free(None);
        sleep(5 * SECOND).await;
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_nearly_full_follower_takes_large_writes_only_when_the_quorum_needs_it() {
    let (cluster, names) = start(3).await;
    let primary = cluster.node(&names[0]);
    cluster.disk(&names[1]).sim().set_free(Some(24 * MIB));
    sleep(2 * SECOND).await;
    for _ in 0..3 {
        put_mib(&primary).await;
    }
    sleep(2 * SECOND).await;
    assert!(cluster.status(&names[1]).last_log < cluster.status(&names[0]).last_log);
    cluster.kill(&names[2]).await;
    tally::await_commit(&primary, tally::plan(0, 0)).await;
    cluster.start(&names[2]).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_membership_change_may_need_a_low_disk_only_if_writes_are_rejected_already() {
    let (cluster, names) = start(3).await;
    let primary = cluster.node(&names[0]);
    cluster.disk(&names[1]).sim().set_free(Some(48 * MIB));
    sleep(5 * SECOND).await;
    for op in [MemberOp::Demote, MemberOp::Remove] {
        let request = MembersRequest::new(op, names[2].clone());
        let error = primary.change_members(request, within(20_000)).await.unwrap_err();
        assert_eq!((error.code, error.attempt), (Code::Refused, Attempt::NotApplied), "{error}");
        primary.propose(tally::add("hits"), within(5000)).await.unwrap();
    }
    cluster.disk(&names[2]).sim().set_free(Some(48 * MIB));
    sleep(5 * SECOND).await;
    assert_eq!(cluster.change(MemberOp::Demote, &names[2]).await.voters.len(), 2);
    names.iter().for_each(|name| cluster.disk(name).sim().set_free(None));
    tally::await_commit(&primary, tally::add("hits")).await;
    cluster.finish().await;
}

/// Like [`start`]. The last server is down, and needs a snapshot with 2 MiB and 150 hits.
async fn start_with_a_server_behind() -> (Cluster, Vec<String>) {
    let (cluster, names) = start(3).await;
    let (primary, last) = (cluster.node(&names[0]), cluster.status(&names[2]).last_log);
    cluster.kill(&names[2]).await;
    cluster.put_texts(2, MIB as usize).await;
    for _ in 0..150 {
        tally::await_commit(&primary, tally::add("hits")).await;
    }
    eventually("the log is purged", async || {
        primary.state().log().purged().is_some_and(|id| id.index > last + 5)
    })
    .await;
    (cluster, names)
}

#[tokio::test(start_paused = true)]
async fn the_primary_writes_no_snapshot_for_a_dead_voter_and_one_for_a_voter_without_room() {
    let (cluster, names) = start_with_a_server_behind().await;
    sleep(20 * SECOND).await;
    let state = cluster.node(&names[0]).state().clone();
    let files = || Vec::from_iter(state.fs().names(&state.snapshots_dir()).into_iter().flatten().flatten());
    assert!(files().is_empty());
    cluster.disk(&names[2]).sim().set_free(Some(RESERVE + MIB / 2));
    cluster.start(&names[2]).await;
    sleep(10 * SECOND).await;
    let first = files();
    tally::await_commit(&cluster.node(&names[0]), tally::add("hits")).await;
    sleep(30 * SECOND).await;
    assert!(first.len() == 1 && cluster.status(&names[2]).last_log < 150);
    assert_eq!(files(), first);
    cluster.disk(&names[2]).sim().set_free(None);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_primary_keeps_no_log_for_a_voter_without_room_for_its_snapshot() {
    let (cluster, names) = start_with_a_server_behind().await;
    cluster.disk(&names[2]).sim().set_free(Some(RESERVE + MIB / 2));
    // The snapshot takes some time, as a large one does.
    let hang = cluster.disk(&names[0]).hang(Part::Tables);
    cluster.start(&names[2]).await;
    sleep(3 * SECOND).await;
    drop(hang);
    let primary = cluster.node(&names[0]);
    let last = cluster.status(&names[0]).last_log;
    for _ in 0..150 {
        tally::await_commit(&primary, tally::add("hits")).await;
    }
    // The pause after a slow flush is long.
    sleep(60 * SECOND).await;
    let is_purged = async || primary.state().log().purged().is_some_and(|id| id.index > last);
    eventually("the log is purged", is_purged).await;
    cluster.disk(&names[2]).sim().set_free(None);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_uses_the_receivers_reserve_only_when_the_quorum_needs_it() {
    let (cluster, names) = start_with_a_server_behind().await;
    leave_part_of_a_snapshot(&cluster, &names[2..]).await;
    cluster.start(&names[2]).await;
    sleep(20 * SECOND).await;
    assert!(cluster.status(&names[2]).last_log < 150, "it has used its reserve");
    cluster.kill(&names[1]).await;
    tally::await_commit(&cluster.node(&names[0]), tally::plan(0, 0)).await;
    cluster.disk(&names[2]).sim().set_free(None);
    cluster.start(&names[1]).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_stall_gives_snapshots_half_of_a_reserve_that_is_smaller_than_the_data() {
    let cluster =
        Cluster::start_with(Options { servers: 3, disk_reserve: 8 * MIB, ..Options::plain() }).await;
    cluster.finalize().await;
    cluster.put_texts(20, MIB as usize).await;
    let [name, followers @ ..] = cluster.roles().await;
    let primary = cluster.node(&name);
    primary.state().flush().await.unwrap();
    // The later rounds make up for what the log has given back.
    for _ in 0..3 {
        cluster.disk(&name).sim().set_free(Some(60 * MIB));
        sleep(10 * SECOND).await;
    }
    assert_eq!(primary.state().reserve(), 8 * MIB);
    let hangs = followers.map(|name| cluster.disk(&name).hang(Part::Log));
    primary.propose(tally::add("hits"), within(1000)).await.unwrap_err();
    eventually("snapshots get more room", async || primary.state().reserve() == 4 * MIB).await;
    drop(hangs);
    cluster.disk(&name).sim().set_free(None);
    cluster.finish().await;
}

/// Writes stop a moment too late, so the room that was kept for a snapshot is not quite there.
#[tokio::test(start_paused = true)]
async fn a_cluster_that_its_own_data_has_filled_sends_a_snapshot() {
    let (cluster, names) = start_with_a_server_behind().await;
    leave_part_of_a_snapshot(&cluster, &names[..2]).await;
    cluster.start(&names[2]).await;
    eventually("it catches up", async || tally::held(&cluster.node(&names[2]), "hits") == 150).await;
    names.iter().for_each(|name| cluster.disk(name).sim().set_free(None));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_room_for_the_file_of_a_snapshot_is_enough_to_build_its_tables() {
    let (cluster, _) = start(1).await;
    cluster.put_texts(4, MIB as usize).await;
    let state = cluster.node("S1").state().clone();
    let disk = cluster.disk("S1");
    let (file, _) = state.snapshot_file().await.unwrap();
    let bytes = disk.fs().read(&file).unwrap();
    disk.fs().remove_file(&file).unwrap();
    disk.sim().set_free(Some(RESERVE + 6 * MIB));
    state.make_room_to_receive(bytes.len() as u64).unwrap();
    let received = state.incoming_file(1).unwrap();
    disk.write(&received, &bytes);
    drop(state.build(received).await.unwrap());
    disk.sim().set_free(None);
    cluster.finish().await;
}

async fn leave_part_of_a_snapshot(cluster: &Cluster, names: &[String]) {
    // The second round makes up for what the log has given back.
    for _ in 0..2 {
        names.iter().for_each(|name| cluster.disk(name).sim().set_free(Some(RESERVE + MIB / 2)));
        sleep(10 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_snapshot_passes_between_low_disks() {
    let (cluster, names) = start_with_a_server_behind().await;
    names.iter().for_each(|name| cluster.disk(name).sim().set_free(Some(20 * MIB)));
    cluster.start(&names[2]).await;
    eventually("it catches up", async || tally::held(&cluster.node(&names[2]), "hits") == 150).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_room_that_an_earlier_build_took_rejects_no_later_snapshot() {
    let cluster = Cluster::single(Options::plain()).await;
    cluster.put_texts(12, MIB as usize).await;
    let state = cluster.node("S1").state().clone();
    let (file, _) = state.snapshot_file().await.unwrap();
    drop(state.build(file).await.unwrap());
    // The tables of a file with large values can need as little as 4 MiB.
    cluster.disk("S1").sim().set_free(Some(18 * MIB));
    state.make_room_to_receive(12 * MIB).unwrap();
    cluster.disk("S1").sim().set_free(None);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_low_disk_keeps_a_received_snapshot_during_a_slow_build() {
    let (cluster, _) = start(1).await;
    let state = cluster.node("S1").state().clone();
    let disk = cluster.disk("S1");
    let (file, _) = state.snapshot_file().await.unwrap();
    let received = state.incoming_file(1).unwrap();
    disk.write(&received, &disk.fs().read(&file).unwrap());
    disk.sim().set_free(Some(20 * MIB));
    let hang = disk.hang(Part::Tables);
    let (built, ()) = tokio::join!(state.build(received), async {
        sleep(70 * SECOND).await;
        drop(hang);
    });
    drop(built.unwrap());
    disk.sim().set_free(None);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn writes_resume_when_the_log_and_snapshot_files_hold_the_space() {
    let (cluster, _) = start(1).await;
    let (node, disk) = (cluster.node("S1"), cluster.disk("S1"));
    for _ in 0..12 {
        put_mib(&node).await;
    }
    let (file, _) = node.state().snapshot_file().await.unwrap();
    disk.write(&file.with_file_name("incoming-1.tmp"), &vec![0; 8 << 20]);
    disk.sim().set_free(Some(RESERVE - 18 * MIB));
    eventually("the disk is low", async || cluster.status("S1").disk_low).await;
    sleep(60 * SECOND).await;
    tally::await_commit(&node, tally::add("hits")).await;
    assert!(disk.list("snapshots").is_empty());
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_follower_does_not_keep_the_log_beyond_its_limit() {
    let (cluster, names) = start(3).await;
    let primary = cluster.node(&names[0]);
    // For the receiver of a snapshot, the log gets half of the free space.
    cluster.disk(&names[0]).sim().set_free(Some(RESERVE + 40 * MIB));
    cluster.net.limit(&names[0], &names[1], 1_000_000);
    for _ in 0..70 {
        put_mib(&primary).await;
        sleep(SECOND / 10).await;
        let bytes = primary.state().log().disk_bytes();
        assert!(bytes <= 58 * MIB, "the log has {bytes} bytes");
    }
    tally::await_commit(&primary, tally::add("hits")).await;
    assert!(!cluster.disk(&names[0]).list("snapshots").is_empty());
    // The entries that were kept for it take a minute on this link.
    sleep(40 * SECOND).await;
    eventually("it catches up", async || tally::held(&cluster.node(&names[1]), "hits") == 1).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_refill_from_a_tight_disk_needs_one_snapshot_and_stops_no_writes() {
    let (cluster, names) = start_with_a_server_behind().await;
    let primary = cluster.node(&names[0]);
    cluster.disk(&names[0]).sim().set_free(Some(RESERVE + 30 * MIB));
    // The transfer takes over 10 s.
    cluster.net.limit(&names[0], &names[2], 200_000);
    cluster.start(&names[2]).await;
    let has_snapshot = async || !cluster.disk(&names[0]).list("snapshots").is_empty();
    eventually("the transfer begins", has_snapshot).await;
    let last = cluster.status(&names[0]).last_log;
    for _ in 0..40 {
        put_mib(&primary).await;
        sleep(SECOND / 10).await;
    }
    sleep(2 * SECOND).await;
    let purged = || primary.state().log().purged().map_or(0, |id| id.index);
    assert!(purged() <= last, "the receiver would need another snapshot");
    cluster.net.limit(&names[0], &names[2], u32::MAX.into());
    tally::await_commit(&primary, tally::add("hits")).await;
    eventually("it catches up", async || tally::held(&cluster.node(&names[2]), "hits") == 151).await;
    eventually("the log returns the space", async || primary.state().log().disk_bytes() < 16 * MIB).await;
    assert!(primary.is_primary() && !cluster.status(&names[0]).disk_low);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn writes_stop_while_a_snapshot_of_the_data_still_fits() {
    let (cluster, names) = start(1).await;
    let node = cluster.node(&names[0]);
    cluster.put_texts(20, MIB as usize).await;
    node.state().flush().await.unwrap();
    let sim = cluster.disk(&names[0]).sim();
    // The second round makes up for what the log has given back.
    for _ in 0..2 {
        sim.set_free(Some(RESERVE + 10 * MIB));
        sleep(10 * SECOND).await;
    }
    assert_eq!(node.propose(tally::add("hits"), within(5000)).await.unwrap_err().code, Code::DiskFull);
    sim.set_free(Some(RESERVE + 30 * MIB));
    tally::await_commit(&node, tally::add("hits")).await;
    node.state().snapshot_file().await.unwrap();
    sleep(SECOND).await;
    node.propose(tally::add("hits"), within(5000)).await.expect("the file has taken its own room");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn writes_stop_while_the_install_of_a_snapshot_still_fits() {
    let cluster = Cluster::single(Options { disk_reserve: 8 * MIB, ..Options::plain() }).await;
    cluster.finalize().await;
    cluster.put_texts(12, MIB as usize).await;
    cluster.node("S1").state().flush().await.unwrap();
    // A simulated disk has no sparse files, so the file and its tables take 12 MiB each.
    for (free, is_low) in [(26, true), (34, false)] {
        // The later rounds make up for what the log has given back.
        for _ in 0..3 {
            cluster.disk("S1").sim().set_free(Some(free * MIB));
            sleep(10 * SECOND).await;
        }
        assert_eq!(cluster.status("S1").disk_low, is_low, "{free} MiB are free");
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_with_a_low_disk_starts_although_its_flush_waits() {
    let (cluster, _) = start(1).await;
    let hang = cluster.disk("S1").hang(Part::Tables);
    cluster.node("S1").run_system(&SystemCommand::Checkpoint, within(1000)).await.unwrap();
    for _ in 0..3 {
        cluster.node("S1").propose(tally::add("hits"), within(1000)).await.unwrap();
    }
    cluster.kill("S1").await;
    cluster.disk("S1").sim().set_free(Some(MIB));
    timeout(60 * SECOND, cluster.start_ready("S1")).await.expect("the start waits for the flush");
    assert_eq!(tally::held(&cluster.node("S1"), "hits"), 3);
    assert!(cluster.status("S1").dirty_bytes > 0);
    drop(hang);
    cluster.disk("S1").sim().set_free(None);
    cluster.finish().await;
}
