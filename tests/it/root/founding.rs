//! Empty peers restore a backup, while their disks are full or their network is split.

use std::fs;
use std::time::{Duration, Instant};

use quorate_harness::{Cluster, Server, ensure, net, until};

use super::disk_full::large;
use crate::node::peers::{as_user, log_in, machines, start, until_waits};
use crate::node::{ALL, until_settled};
use crate::support::until_applied;

const MIB: u64 = 1 << 20;
const FLAGS: [&str; 2] = ["--restore-from", "backups"];
const FOUNDED: &str = "cluster founded";

/// Lets the machines write a backup of about 2 MiB, in which the counter is 5, and wipes them.
async fn back_up(machines: &Cluster) {
    let source = Cluster::start(1).await;
    until_applied(&source, "S1", "batch", large(0..8)).await;
    source.cli("client add 5").await.expect(0);
    fs::write(machines.dir().join("keys.jsonl"), source.cli("export").await.expect(0).stdout)
        .expect("a file");
    start(machines, &ALL, &[]);
    until_settled(machines.server("S1")).await;
    log_in(machines).await;
    for line in ["import keys.jsonl", "backup create backups"] {
        as_user(machines, line).await.expect(0);
    }
    machines.kill9_all();
    for name in ALL {
        machines.wipe(name);
        fs::write(machines.dir().join(format!("{name}.log")), "").expect("a file");
    }
    fs::remove_dir_all(machines.dir().join("user")).expect("a file");
}

/// Waits until the three nodes are one cluster that continues the backup.
async fn until_restored(cluster: &Cluster) {
    let mut ids = Vec::new();
    for name in ALL {
        ids.push(until_settled(cluster.server(name)).await.cluster_id.clone());
    }
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    log_in(cluster).await;
    assert_eq!(as_user(cluster, "client add 1").await.expect(0).parse::<i64>(), 6);
    assert_eq!(
        as_user(cluster, "client register get --name r7").await.expect(0).stdout.trim().len(),
        250 << 10
    );
}

fn attempts(node: &Server) -> usize {
    let log = node.log();
    // The attempt that has read the backups goes on to restore them.
    let [reads, restores] =
        ["reading the backups", "restoring the backups"].map(|text| log.matches(text).count());
    reads + restores.saturating_sub(1)
}

/// The peer that restores first.
async fn founder(cluster: &Cluster) -> &Server {
    let nodes = ALL.map(|name| cluster.server(name));
    until("a peer restores", async || nodes.into_iter().find(|it| attempts(it) > 0).ok_or("none".to_owned()))
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_restore_on_full_disks_waits_for_space() {
    let mut cluster = machines().await;
    cluster.use_disks(384 * MIB);
    back_up(&cluster).await;
    ALL.iter().for_each(|name| cluster.disk(name).fill(MIB / 2));
    let started = Instant::now();
    start(&cluster, &ALL, &FLAGS);
    let founder = founder(&cluster).await;
    until_waits(founder, "No space left").await;
    for name in ALL.into_iter().filter(|name| *name != founder.name) {
        until_waits(cluster.server(name), &format!("{} founds the cluster", founder.peer.address())).await;
    }

    // With each step, the restore gets further before it fails.
    let has_founded = || founder.log().contains(FOUNDED);
    for left in (1..).map(|step| step * MIB).take_while(|_| !has_founded()) {
        cluster.disk(&founder.name).leave(left);
        let before = attempts(founder);
        until("an attempt has ended", async || ensure(has_founded() || attempts(founder) > before + 1, left))
            .await;
    }
    let (count, secs) = (attempts(founder) as u64, started.elapsed().as_secs());
    assert!(count <= secs + 1, "{count} downloads of the backup in {secs} s");
    ALL.iter().for_each(|name| cluster.disk(name).empty());
    until_restored(&cluster).await;
    let scratch = fs::read_dir(founder.data.join("node/restore"));
    assert_eq!(scratch.map_or(0, Iterator::count), 0, "temporary files stay");
}

#[test]
#[ignore = "needs root, for namespaces, and a C compiler"]
fn partitions_before_and_during_a_restore_give_one_cluster() {
    net::enter("root::founding::partitions_before_and_during_a_restore_give_one_cluster", async || {
        let mut cluster = machines().await;
        cluster.use_namespaces();
        cluster.use_preloaded_faults();
        back_up(&cluster).await;
        let delay_syncs = |delay| ALL.iter().for_each(|name| cluster.delay_syncs(name, delay));

        // S1 reaches both others, but that is not enough.
        cluster.mute("S2", "S3", true);
        start(&cluster, &ALL, &FLAGS);
        until_waits(cluster.server("S1"), "has not reached all peers").await;
        until_waits(cluster.server("S2"), &cluster.server("S3").peer.address()).await;

        // The founder is cut off after its challenge, but before it has a replica.
        cluster.mute("S2", "S3", false);
        let founder = founder(&cluster).await;
        cluster.until_logged(&founder.name, "cluster challenged").await;
        delay_syncs(Duration::from_secs(1));
        cluster.until_logged(&founder.name, "restoring the backups").await;
        cluster.plug(&founder.name, false);
        delay_syncs(Duration::ZERO);
        cluster.until_logged(&founder.name, FOUNDED).await;
        for name in ALL.into_iter().filter(|name| *name != founder.name) {
            until_waits(cluster.server(name), &founder.peer.address()).await;
        }
        founder.admin("health --ready").await.expect(1);

        cluster.plug(&founder.name, true);
        until_restored(&cluster).await;
    });
}
