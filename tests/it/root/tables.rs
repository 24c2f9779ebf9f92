//! The tables on a small disk: a flush that finds it full, and the space of deleted values.

use quorate_harness::disk::Disk;
use quorate_harness::{Cluster, ensure};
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
        let log = cluster.server("S1").log();
        let has_failed = log.lines().any(|line| line.contains("/state-1") && line.contains("os error 28"));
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
