//! Recoveries of a copied volume, beside the original. They look like those of a survivor that went down early.

use quorate_harness::Cluster;
use quorate_harness::cli::Run;

use super::{begin_archive, sh, until_archived, write};

const RECOVER: &str = "quorate recover apply --data copy --destroyed S2,S3 --accept-loss";

/// Copies the directory of the stopped server S1 to that of the new server `copy`.
async fn copy_volume(cluster: &mut Cluster) {
    cluster.add("copy");
    cluster.server_mut("copy").name = "S1".to_owned();
    sh(cluster, "cp -a S1 copy").await.expect(0);
}

async fn restart_originals(cluster: &Cluster) {
    tokio::join!(cluster.restart("S1"), cluster.restart("S2"), cluster.restart("S3"));
}

async fn on_copy(cluster: &Cluster, line: &str) -> Run {
    sh(cluster, &format!("quorate {line} --servers {}", cluster.url("copy"))).await
}

async fn start_copy(cluster: &Cluster) {
    cluster.server("copy").serve("", &[]);
    cluster.wait_ready("copy").await;
}

async fn has_takeover(cluster: &Cluster) -> Result<Run, String> {
    sh(cluster, "ls backups/lineage-*/takeover.json").await.ok()
}

/// Returns a cluster that has archived a write which the copy of S1 lacks. Only S1 is stopped.
async fn copied_behind_the_archive() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    begin_archive(&cluster).await;
    cluster.equal_hashes().await;
    cluster.kill9("S1");
    copy_volume(&mut cluster).await;
    until_archived(&cluster, write(&cluster, "set hits 1").await).await;
    cluster
}

#[tokio::test]
async fn a_recovered_copy_stops_itself_and_not_the_original() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill9_all();
    copy_volume(&mut cluster).await;
    sh(&cluster, RECOVER).await.expect(0);
    restart_originals(&cluster).await;

    cluster.server("copy").serve("", &[]);
    cluster.server("copy").finish().await.fails(1, "has a copy of its data directory");
    // A supervisor restarts the copy, at some point while its original is down.
    cluster.kill9("S1");
    cluster.server("copy").serve("", &[]);
    assert_eq!(cluster.ended("copy").await.code(), Some(1));
    sh(&cluster, RECOVER).await.fails(1, "has a copy of its data directory");
    cluster.until_writable("S2").await;
}

#[tokio::test]
async fn a_recovery_behind_the_archive_continues_the_backups_and_stops_its_original() {
    let cluster = copied_behind_the_archive().await;
    cluster.kill9_all();
    sh(&cluster, RECOVER).await.expect(0);
    start_copy(&cluster).await;
    cluster.until("the recovered cluster has the location", async || has_takeover(&cluster).await).await;
    on_copy(&cluster, "client set hits 7").await.expect(0);
    let has_write = async || sh(&cluster, "quorate export --from backups | grep ':7}'").await.ok();
    cluster.until("it continues the archive", has_write).await;
    cluster.server("S2").serve("", &[]);
    cluster.server("S2").finish().await.fails(1, "restored as cluster");
}

#[tokio::test]
async fn verify_fails_among_unrelated_clusters_unless_it_only_checks_the_newest_backup() {
    let (first, second) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let shared = first.dir().join("backups").display().to_string();
    first.run(&["backup", "create", &shared]).await.expect(0);
    let newest = second.run(&["backup", "create", &shared]).await.expect(0).stdout;
    first.run(&["backup", "verify", &shared]).await.fails(1, "several clusters");
    first
        .run(&["backup", "verify", &shared, "--restorable=false"])
        .await
        .expect(0)
        .says(newest.trim())
        .complains(&["several clusters"]);
}
