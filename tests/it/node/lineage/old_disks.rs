//! The disks of a cluster return after a restore has replaced it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_harness::{Signal, cli, ensure};

use super::Site;
use crate::node::peers::value_in;
use crate::node::peers::{addresses, command, entries, start};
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
    for folder in &own {
        let mut copy = cli::command("cp");
        cli::blocking(copy.arg("-a").arg(volume.join(folder.file_name().unwrap())).arg(folder)).expect(0);
    }
    cli::run(command(&site.cluster, "S2", &flags)).await.fails(1, &successor[..12]);
    fs::remove_dir_all(&site.backups).unwrap();
    fs::rename(volume, &site.backups).unwrap();
    cli::run(command(&site.cluster, "S2", &flags)).await.fails(1, &successor[..12]);

    site.folders(&successor[..12]).iter().for_each(|folder| fs::remove_dir_all(folder).unwrap());
    let refusal = cli::run(command(&site.cluster, "S2", &flags)).await.expect(1).text();
    let way_back = value_in(&refusal, "QUORATE_RECOVER").unwrap();
    start(&site.cluster, &["S2"], &[&flags[..], &["--recover", &way_back]].concat());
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
async fn a_survivor_without_a_quorum_does_not_answer_and_stops_for_the_successor() {
    let site = Site::new().await;
    start(&site.cluster, &ALL, &["--restore-from", &site.backups]);
    site.until_ready().await;
    until_settled(site.node()).await;
    site.node().admin(&format!("backup create {}", site.backups)).await.expect(0);
    site.cluster.until("it has an epoch", async || ensure(!site.folders("epochs-").is_empty(), "none")).await;
    site.cluster.kill9("S2");
    site.cluster.kill9("S3");
    let restored = site.restore_by_hand().await;
    restored.soon(&format!("backup schedule --every 1h --to {}", site.backups)).await;
    site.cluster.until_logged("S1", "restored as cluster").await;
    cli::run(command(&site.cluster, "S2", &[])).await.fails(1, "QUORATE_RECOVER=");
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
    let successor = site.id().await;
    site.lose_disk().await;
    site.run("backup verify backups").await.expect(0);

    fs::rename(&old, &site.node().data).unwrap();
    let peers = addresses(&site.cluster, &["S1"]);
    cli::run(command(&site.cluster, "S1", &["--peers", &peers])).await.fails(1, &successor[..12]);
}

/// Release 0.5.0 leaves only the record of the successor.
#[tokio::test]
async fn a_record_stops_old_disks_only_without_epochs() {
    tokio::join!(check_record(true), check_record(false));
}

async fn check_record(has_epochs: bool) {
    let site = Site::production().await;
    let old = site.cluster.dir().join("old");
    site.node().stop(Signal::TERM).await.expect(0);
    fs::rename(&site.node().data, &old).expect("a directory");
    let epochs = || entries(&site.folders("epochs-")[0]);
    let kept = if has_epochs { epochs() } else { Vec::new() };
    site.boot(&["--restore-from", &site.backups]).await;
    let successor = site.id().await;
    site.lose_disk().await;
    let unknown = epochs().into_iter().filter(|epoch| !kept.contains(epoch));
    unknown
        .chain((!has_epochs).then(|| old.join("node/epoch")))
        .try_for_each(fs::remove_file)
        .expect("files");
    fs::rename(&old, &site.node().data).expect("a directory");
    if has_epochs {
        return site.boot(&[]).await;
    }
    site.refuses_to_start(&[]).await.complains(&[&successor]);
    site.boot(&["--recover", &site.way_back(&[]).await]).await;
    site.until_backed_up(&site.backups).await;
}

#[tokio::test]
async fn a_manual_restore_that_does_not_own_its_location_is_a_finding_until_it_has_a_schedule() {
    let site = Site::production().await;
    let original = site.id().await;
    site.lose_disk().await;
    let mut restored = site.restore_by_hand().await;
    restored.terminate("S1").await;
    restored.server_mut("S1").flags.push(format!("--restore-from={}", site.backups));
    restored.restart("S1").await;
    restored.cli("doctor").await.says("unconfirmed_restore");
    restored.cli(&format!("cluster set replaces {original}")).await.fails(1, "backup schedule");
    restored.soon(&format!("backup schedule --every 1h --to {}", site.backups)).await;
    restored.until_logged("S1", "backup written").await;
    assert!(!restored.cli("doctor").await.stdout.contains("unconfirmed_restore"));
}

#[tokio::test]
async fn an_old_disk_does_not_start_beside_a_cluster_from_its_snapshot_file() {
    let site = Site::production().await;
    let file = site.node().soon("cluster snapshot").await.stdout;
    site.node().stop(Signal::TERM).await.expect(0);
    let restored = Site::restore_by_hand_from(file.trim()).await;
    restored.soon(&format!("backup schedule --every 1h --to {}", site.backups)).await;
    restored.until_logged("S1", "cluster replaced").await;
    let peers = addresses(&site.cluster, &["S1"]);
    cli::run(command(&site.cluster, "S1", &["--peers", &peers])).await.fails(1, "restored as cluster");
}

#[tokio::test]
async fn a_start_warns_if_it_may_miss_a_successor() {
    let site = Site::production().await;
    site.node().stop(Signal::TERM).await.expect(0);
    fs::remove_dir_all(&site.backups).unwrap();
    fs::write(site.node().data.join("node/epoch"), "{").unwrap();
    site.boot(&["--restore-from", &site.backups]).await;
    site.cluster.until_logged("S1", "cannot check whether a restore has replaced").await;
    site.cluster.until_logged("S1", "cannot read what this server has seen").await;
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
