//! The tables on a small disk: a flush that finds it full, an install, and the space of deleted values.

use quorate_harness::disk::Disk;
use quorate_harness::{Cluster, Signal, ensure};
use serde_json::json;

use super::disk_full::{move_tables, on};
use crate::support::until_applied;

const MIB: u64 = 1 << 20;

async fn set(cluster: &Cluster, texts: impl Iterator<Item = (usize, String)>) {
    let set = |(number, text)| json!({"register": {"set": {"name": format!("r{number:03}"), "text": text}}});
    until_applied(cluster, "S1", "batch", texts.map(set).collect()).await;
}

async fn check(cluster: &Cluster, texts: impl Iterator<Item = (usize, String)>) {
    for (number, text) in texts {
        let url = format!("{}/v1/register/get?name=r{number:03}", cluster.url("S1"));
        let found = cluster.until("a read", async || cluster.http.json(&url).await).await;
        assert!(found["text"] == text, "register {number} differs");
    }
}

async fn flush(cluster: &Cluster) {
    until_applied(cluster, "S1", "cluster/snapshot", json!({})).await;
}

fn has_failed_flush(cluster: &Cluster) -> bool {
    cluster.server("S1").log().lines().any(|line| line.contains("/state-1") && line.contains("os error 28"))
}

/// The first value of the last flush fits into freed space, and so does sled's page. The others do not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_disk_that_fills_between_writes_and_their_flush_loses_nothing() {
    let disk = Disk::new(128 * MIB);
    let cluster = Cluster::start(1).await;
    move_tables(&cluster, &disk).await;
    let texts = |length: usize| {
        (0..20).map(move |n| (n, "x".repeat(if n == 0 { 1_100 + length % 7 } else { length })))
    };
    let noise = || (0..200).map(|_| rand::random_range('a'..='p')).collect();
    set(&cluster, (100..250).map(|number| (number, noise()))).await;
    // The periodic flush can come before the disk is full.
    for length in (1..8).map(|attempt| attempt * 30_000) {
        for _ in 0..4 {
            set(&cluster, texts(1_100)).await;
            flush(&cluster).await;
        }
        disk.empty();
        set(&cluster, texts(length)).await;
        disk.leave(0);
        cluster.terminate("S1").await;
        let has_failed = has_failed_flush(&cluster);
        disk.empty();
        cluster.restart("S1").await;
        check(&cluster, texts(length)).await;
        if has_failed {
            return;
        }
    }
    panic!("no flush has found the disk full");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn the_space_of_scattered_values_returns_to_a_nearly_full_disk() {
    let disk = Disk::new(160 * MIB);
    let cluster = Cluster::with(on(&disk, 1, 32 * MIB)).await;
    let text = |number: usize| (number, format!("{number:04}").repeat(8 << 10));
    for first in (0..400).step_by(20) {
        set(&cluster, (first..first + 20).map(text)).await;
    }
    flush(&cluster).await;
    set(&cluster, (0..400).filter(|number| number % 20 != 0).map(|number| (number, String::new()))).await;
    cluster.kill9("S1");
    disk.fill(4 * MIB);
    cluster.restart("S1").await;
    let file = cluster.server("S1").data.join("state/values");
    let length = || file.metadata().unwrap().len();
    cluster.until("the file of values shrinks", async || ensure(length() < 3 * MIB, length())).await;
    cluster.kill9("S1");
    cluster.restart("S1").await;
    check(&cluster, (0..400).step_by(20).map(text)).await;
}

/// The changed pages are far larger than the average one, by which the flush would seem to fit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_flush_of_scattered_deletes_does_not_run_out_of_space() {
    let disk = Disk::new(128 * MIB);
    let cluster = Cluster::with(on(&disk, 1, MIB)).await;
    let server = cluster.server("S1");
    let noise = || (0..7).map(|_| format!("{:032x}", rand::random::<u128>())).collect();
    for first in (0..20_000).step_by(2_000) {
        set(&cluster, (first..first + 2_000).map(|number| (number, noise()))).await;
        let add = |number| json!({"counter": {"add": {"name": format!("c{number}"), "amount": 1}}});
        until_applied(&cluster, "S1", "batch", (2 * first..2 * first + 4_000).map(add).collect()).await;
    }
    // A snapshot would flush too, but a full server deletes that file, and then has room.
    server.stop(Signal::TERM).await.expect(0);
    let delete = |number| json!({"register": {"delete": {"name": format!("r{number:03}")}}});
    // A log that shrinks late, or a periodic flush, can save a single round.
    for round in 0..5 {
        // On a tight disk, the server first gives back what its log and its tables can spare.
        disk.fill(4 * MIB);
        cluster.restart("S1").await;
        until_applied(&cluster, "S1", "batch", (round..20_000).step_by(100).map(delete).collect()).await;
        disk.leave(MIB + MIB / 4);
        server.stop(Signal::TERM).await.expect(0);
        assert!(!has_failed_flush(&cluster), "{}", server.tail());
        if server.log().contains("the disk has no room for the last flush") {
            disk.empty();
            cluster.restart("S1").await;
            return;
        }
    }
    panic!("no flush has lacked space");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn an_install_needs_room_for_only_one_more_copy_of_the_values() {
    let disk = Disk::new(128 * MIB);
    let cluster = Cluster::with(on(&disk, 3, 16 * MIB).flags(&["--log-keep", "10"])).await;
    cluster.flush_often().await;
    cluster.kill9("S1");
    for number in 0..160 {
        let body = json!({"name": format!("r{number:03}"), "text": "x".repeat(250_000)});
        until_applied(&cluster, "S2", "register/set", body).await;
    }
    for name in ["S2", "S3"] {
        cluster.until_purged(name, 100).await;
    }
    // The values have 38 MiB.
    disk.fill(66 * MIB);
    let before = cluster.snapshots("S1");
    cluster.restart("S1").await;
    cluster.until_snapshot("S1", before).await;
    cluster.equal_hashes().await;
}
