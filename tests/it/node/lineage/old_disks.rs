//! The disks of a cluster return after a restore has replaced it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_harness::{Signal, cli, ensure};

use super::Site;
use crate::node::peers::{addresses, command, start, until_waits};
use crate::node::{ALL, until_settled};

/// Leaves a file in the place of the location, and returns where the backups are now.
fn unmount(site: &Site) -> PathBuf {
    let volume = site.cluster.dir().join("volume");
    fs::rename(&site.backups, &volume).expect("a location");
    mount(site, &site.cluster.dir().join("secret"));
    volume
}

fn mount(site: &Site, target: &Path) {
    let link = site.cluster.dir().join("link");
    symlink(target, &link).and_then(|()| fs::rename(&link, &site.backups)).expect("a link");
}

#[tokio::test]
async fn an_old_disk_does_not_start_beside_its_successor() {
    let site = Site::production().await;
    let original = site.id().await;
    let old = site.cluster.server("S2");
    site.node().stop(Signal::TERM).await.expect(0);
    fs::rename(&site.node().data, &old.data).unwrap();
    site.boot(&["--restore-from", &site.backups]).await;
    site.until_backed_up(&site.backups).await;
    let successor = site.id().await;

    let peers = addresses(&site.cluster, &["S1", "S2"]);
    let flags = ["--name", "S1", "--peers", &peers, "--confirm-move", &peers];
    cli::run(command(&site.cluster, "S2", &flags)).await.fails(1, &successor[..12]);
    site.lose_disk().await;
    // These disks may have written to the bare mount point.
    let volume = site.cluster.dir().join("volume");
    let own = site.folders(&original[..12]);
    fs::rename(&site.backups, &volume).unwrap();
    fs::create_dir(&site.backups).unwrap();
    for folder in own {
        fs::rename(volume.join(folder.file_name().unwrap()), folder).unwrap();
    }
    cli::run(command(&site.cluster, "S2", &flags)).await.fails(1, &successor[..12]);
    fs::remove_dir_all(&site.backups).unwrap();
    fs::rename(volume, &site.backups).unwrap();
    cli::run(command(&site.cluster, "S2", &flags)).await.fails(1, &successor[..12]);

    site.folders(&successor[..12]).iter().for_each(|folder| fs::remove_dir_all(folder).unwrap());
    start(&site.cluster, &["S2"], &flags);
    old.soon("health --ready").await;
}

#[tokio::test]
async fn an_old_disk_stops_once_it_can_read_of_a_successor_that_is_down_and_elsewhere() {
    let site = Site::production().await;
    let original = site.id().await;
    site.node().stop(Signal::TERM).await.expect(0);
    let restored = site.restore_by_hand().await;
    restored.soon(&format!("backup schedule --every 1h --to {}", site.backups)).await;
    restored.until_logged("S1", "backup written").await;
    let successor = restored.own_status("S1").await.unwrap().cluster_id;
    restored.kill9_all();
    let written = site.folders(&original[..12]);

    let volume = unmount(&site);
    // The destination of the schedule is enough.
    site.boot(&["--restore-from", "none"]).await;
    mount(&site, &volume);
    site.cluster.until_logged("S1", &format!("restored as cluster {successor:.12}")).await;
    site.cluster.kill9_all();
    assert_eq!(site.folders(&original[..12]), written);

    mount(&site, &site.cluster.dir().join("secret"));
    let peers = addresses(&site.cluster, &["S1"]);
    cli::run(command(&site.cluster, "S1", &["--peers", &peers])).await.fails(1, &successor[..12]);
}

#[tokio::test]
async fn a_survivor_without_a_majority_writes_no_backup_beside_the_successor() {
    let site = Site::new().await;
    start(&site.cluster, &ALL, &["--restore-from", &site.backups]);
    site.until_ready().await;
    until_settled(site.node()).await;
    let create = format!("backup create {}", site.backups);
    site.node().admin(&create).await.expect(0);
    site.set(1).await;
    site.cluster.kill9("S2");
    site.cluster.kill9("S3");
    site.restore_by_hand().await.soon(&create).await;

    site.node().admin(&create).await.fails(1, "no majority confirms");
    cli::run(command(&site.cluster, "S2", &[])).await.fails(1, &create);
    site.node().admin(&format!("{create}-elsewhere")).await.expect(0);
}

#[tokio::test]
async fn an_old_disk_stops_for_a_successor_without_a_schedule() {
    let site = Site::new().await;
    let flags = ["--restore-from", &site.backups];
    site.boot(&flags).await;
    site.run("backup create backups").await.expect(0);
    site.node().stop(Signal::TERM).await.expect(0);
    let old = site.cluster.dir().join("old");
    fs::rename(&site.node().data, &old).unwrap();
    site.boot(&flags).await;
    site.cluster.until_logged("S1", "lineage recorded").await;
    let successor = site.id().await;
    site.lose_disk().await;
    site.run("backup verify backups").await.expect(0);

    fs::rename(&old, &site.node().data).unwrap();
    let peers = addresses(&site.cluster, &["S1"]);
    cli::run(command(&site.cluster, "S1", &["--peers", &peers])).await.fails(1, &successor[..12]);
}

#[tokio::test]
async fn a_successor_without_a_schedule_records_its_restore_once_the_location_is_mounted() {
    let site = Site::new().await;
    let flags = ["--restore-from", &site.backups];
    site.boot(&flags).await;
    site.run("backup create backups").await.expect(0);
    site.lose_disk().await;
    site.boot(&flags).await;
    site.cluster.until_logged("S1", "lineage recorded").await;
    let successor = site.id().await;
    site.node().stop(Signal::TERM).await.expect(0);
    site.folders(&successor[..12]).iter().for_each(|record| fs::remove_dir_all(record).unwrap());

    let volume = unmount(&site);
    let mount_point = tempfile::tempdir().unwrap();
    mount(&site, mount_point.path());
    site.boot(&flags).await;
    site.cluster.until_logged("S1", "restore not recorded").await;
    mount(&site, &volume);
    let is_recorded = async || ensure(!site.folders(&successor[..12]).is_empty(), "no record");
    site.cluster.until("the restore is recorded", is_recorded).await;
}

#[tokio::test]
async fn a_start_warns_if_it_may_miss_a_successor() {
    let site = Site::production().await;
    site.node().stop(Signal::TERM).await.expect(0);
    fs::remove_dir_all(&site.backups).unwrap();
    fs::write(site.node().data.join("node/attendance"), "{").unwrap();
    site.boot(&["--restore-from", &site.backups]).await;
    site.cluster.until_logged("S1", "cannot check whether a restore has replaced").await;
    site.cluster.until_logged("S1", "cannot read what this server has seen").await;
}

#[tokio::test]
async fn a_cluster_without_a_schedule_answers_a_rehearsal_with_a_backup() {
    let site = Site::new().await;
    site.boot(&["--restore-from", &site.backups]).await;
    let create = format!("backup create {}", site.backups);
    site.run(&create).await.expect(0);
    site.restore_by_hand().await.soon(&create).await;
    let has_answered = async || ensure(site.node().log().matches("backup written").count() > 1, "one backup");
    site.cluster.until("the original writes again", has_answered).await;
    site.lose_disk().await;
    site.start(&["--restore-from", &site.backups]);
    until_waits(site.node(), "does not continue").await;
}

#[tokio::test]
async fn an_old_disk_that_boots_with_its_clock_behind_stops_for_its_successor() {
    let mut site = Site::production().await;
    site.node().stop(Signal::TERM).await.expect(0);
    let mut restored = site.restore_by_hand().await;
    restored.kill9_all();
    restored.use_preloaded_faults();
    restored.advance_clock("S1", Duration::from_hours(1));
    restored.restart("S1").await;
    restored.soon(&format!("backup schedule --every 1h --to {}", site.backups)).await;
    restored.until_logged("S1", "backup written").await;
    restored.kill9_all();

    let volume = unmount(&site);
    site.cluster.use_preloaded_faults();
    site.boot(&[]).await;
    site.cluster.advance_clock("S1", Duration::from_hours(2));
    mount(&site, &volume);
    site.cluster.until_logged("S1", "restored as cluster").await;
}
