//! Recoveries of a copied volume, beside the original. They look like those of a survivor that went down early.

use quorate_harness::cli::Run;
use quorate_harness::{Cluster, ensure};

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

async fn until_doctor_of_copy_says(cluster: &Cluster, text: &str) {
    let says = async || {
        let report = on_copy(cluster, "doctor --json").await.stdout;
        ensure(report.contains(text), report)
    };
    cluster.until(&format!("the doctor says {text:?}"), says).await;
}

async fn has_takeover(cluster: &Cluster) -> Result<Run, String> {
    sh(cluster, "ls backups/lineage-*/takeover.json").await.ok()
}

/// Returns a stopped cluster that has archived a write which the recovered copy of S1 lacks.
async fn recovered_behind_the_archive() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    begin_archive(&cluster).await;
    cluster.equal_hashes().await;
    cluster.kill9("S1");
    copy_volume(&mut cluster).await;
    until_archived(&cluster, write(&cluster, "set hits 1").await).await;
    cluster.kill9_all();
    sh(&cluster, RECOVER).await.expect(0);
    cluster
}

/// Moves the wall clock of the copy beyond the time for which an archive must be silent.
fn let_time_pass(cluster: &mut Cluster) {
    let faults = cluster.compile_preload("tests/harness/scenarios/faults.c");
    let env = [("LD_PRELOAD".to_owned(), faults), ("AHEAD_SECS".to_owned(), "300".to_owned())];
    cluster.server_mut("copy").env.extend(env);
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
async fn a_recovery_behind_the_archive_takes_the_location_when_that_is_silent() {
    let mut cluster = recovered_behind_the_archive().await;
    start_copy(&cluster).await;
    until_doctor_of_copy_says(&cluster, "silent for 150 s").await;
    // A deployment may repeat its schedule meanwhile.
    on_copy(&cluster, "backup schedule --every 1h --to backups --continuous").await.expect(0);
    assert!(has_takeover(&cluster).await.is_err());

    cluster.kill9("copy");
    let_time_pass(&mut cluster);
    start_copy(&cluster).await;
    cluster.until("the recovered cluster has the location", async || has_takeover(&cluster).await).await;
}

#[tokio::test]
async fn a_recovery_needs_a_confirmation_if_its_original_has_written_since() {
    let mut cluster = recovered_behind_the_archive().await;
    restart_originals(&cluster).await;
    until_archived(&cluster, write(&cluster, "set hits 2").await).await;
    let original = cluster.own_status("S1").await.unwrap().cluster_id;
    cluster.kill9_all();

    let_time_pass(&mut cluster);
    start_copy(&cluster).await;
    let confirmation = format!("cluster set replaces {original}");
    until_doctor_of_copy_says(&cluster, &confirmation).await;
    assert!(has_takeover(&cluster).await.is_err());
    sh(&cluster, "quorate export --from backups").await.expect(0).says(r#""value":2"#);

    on_copy(&cluster, &confirmation).await.expect(0);
    cluster.until("the recovered cluster has the location", async || has_takeover(&cluster).await).await;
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
