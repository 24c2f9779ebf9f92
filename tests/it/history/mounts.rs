//! A destination whose file system hangs, fails or is full.

use futures_util::future::join_all;
use quorate_harness::{Cluster, Setup, Signal, ensure};

use super::{begin_archive, sh, until_archived, write};

/// One server with the faults of `mounts.c`.
async fn start() -> Cluster {
    let mut cluster = Cluster::new(Setup::bare(1)).await;
    let library = cluster.compile_preload("tests/it/history/mounts.c");
    let dir = cluster.dir().display().to_string();
    cluster.server_mut("S1").env.extend([("LD_PRELOAD".to_owned(), library), ("FAULTS".to_owned(), dir)]);
    cluster.launch().await;
    cluster
}

async fn until_succeeds(cluster: &Cluster, script: &str) {
    cluster.until(script, async || sh(cluster, script).await.ok()).await;
}

/// The requests stand for the retries of a schedule.
#[tokio::test]
async fn a_hanging_directory_does_not_keep_a_thread_for_each_attempt() {
    const ATTEMPTS: usize = 100;
    let cluster = start().await;
    sh(&cluster, "touch hangs").await.expect(0);
    let url = format!("{}/v1/cluster/backups", cluster.url("S1"));
    let body = serde_json::json!({ "to": cluster.dir().join("backups") });
    join_all((0..ATTEMPTS).map(|_| cluster.http.post(&url, &body))).await;
    let hanging = std::fs::read(cluster.dir().join("hangs")).unwrap().len();
    assert!((1..ATTEMPTS / 2).contains(&hanging), "{hanging} threads hang");
    sh(&cluster, "quorate backup create elsewhere; rm hangs; quorate backup create backups").await.expect(0);
}

#[tokio::test]
async fn an_archive_that_cannot_be_examined_is_not_taken_for_a_shorter_one() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    write(&cluster, "set hits 1").await;
    cluster.server("S1").stop(Signal::TERM).await.expect(0);
    for entries in ["archive-*/*/*", "archive-*/*", "archive-*"] {
        // A link to itself fails even for root.
        let script =
            format!(r#"for it in "$PWD"/backups/{entries}; do rm -r "$it"; ln -s "$it" "$it"; done"#);
        sh(&cluster, &script).await.expect(0);
        sh(&cluster, "quorate export --from backups").await.fails(1, "archive-");
    }
}

#[tokio::test]
async fn a_part_that_cannot_be_read_back_is_retried_under_the_same_name() {
    let cluster = start().await;
    begin_archive(&cluster).await;
    sh(&cluster, "touch unreadable").await.expect(0);
    let has_retried = async || {
        write(&cluster, "add hits 1").await;
        let links = std::fs::read(cluster.dir().join("unreadable")).unwrap().len();
        ensure(links >= 2, links)
    };
    cluster.until("a part is written twice", has_retried).await;
    sh(&cluster, "rm unreadable").await.expect(0);
    until_archived(&cluster, write(&cluster, "add hits 1").await).await;
    let repeated = sh(&cluster, "basename -a backups/archive-*/*/* | cut -d- -f1 | uniq -d").await;
    assert_eq!(repeated.expect(0).stdout, "");
}

#[tokio::test]
async fn a_shorter_retention_frees_a_full_destination() {
    let cluster = start().await;
    sh(&cluster, "quorate backup schedule --every 1s --keep 1000 --to backups").await.expect(0);
    until_succeeds(&cluster, "ls backups/*-2/manifest.json && touch full").await;
    cluster.until_logged("S1", "scheduled backup failed").await;
    sh(&cluster, "quorate backup schedule --every 1s --keep 1 --to backups").await.expect(0);
    until_succeeds(&cluster, "test $(ls backups/*/manifest.json | wc -l) = 1").await;
    sh(&cluster, "quorate backup verify backups").await.expect(0);
}

#[tokio::test]
async fn a_backup_that_cannot_be_deleted_does_not_keep_the_later_ones() {
    let cluster = start().await;
    sh(&cluster, "touch protected; quorate backup schedule --every 1s --keep 1 --to backups").await.expect(0);
    cluster.until_logged("S1", "backup deleted").await;
    sh(&cluster, "ls backups/*-1/manifest.json").await.expect(0);
}

#[tokio::test]
async fn a_requested_backup_needs_a_listing() {
    let cluster = start().await;
    sh(&cluster, "mkdir backups; touch unlistable; quorate backup create backups").await.expect(1);
    sh(&cluster, "rmdir backups; rm unlistable; quorate backup create backups").await.expect(0);
}

#[tokio::test]
async fn a_part_is_not_pruned_before_it_is_read_back() {
    let cluster = start().await;
    sh(&cluster, "touch stalls; quorate backup schedule --every 1s --keep 1 --to backups --continuous")
        .await
        .expect(0);
    until_succeeds(&cluster, "test -s stalls").await;
    let runs = || cluster.server("S1").log().matches("backup started").count();
    let before = runs();
    cluster.until("a later run has pruned", async || ensure(runs() >= before + 2, runs())).await;
    sh(&cluster, "ls backups/archive-*/*/*.zst; rm stalls").await.expect(0);
}
