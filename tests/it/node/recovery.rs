//! `quorate node --recover`

use std::fs;

use quorate_harness::{Cluster, Signal, cli, ensure, until};
use serde_json::Value;

use super::peers::{as_user, log_in, machines, start, until_archived};
use super::{ALL, until_settled};

/// Returns three nodes whose counter is 5, and the cluster's id.
async fn cluster_with_data() -> (Cluster, String) {
    let cluster = machines().await;
    start(&cluster, &ALL, &[]);
    log_in(&cluster).await;
    until_settled(cluster.server("S1")).await;
    cluster.server("S1").soon("cluster set stabilization 1s").await;
    as_user(&cluster, "client add 5 --copies all").await.expect(0);
    let id = id(&cluster).await;
    (cluster, id)
}

async fn id(cluster: &Cluster) -> String {
    cluster.server("S1").until_status("S1 answers", |_| true).await.cluster_id.clone().expect("an id")
}

async fn restart(cluster: &Cluster, name: &str, flags: &[&str]) {
    cluster.server(name).stop(Signal::TERM).await.expect(0);
    start(cluster, &[name], flags);
}

#[tokio::test]
async fn the_doctors_step_recovers_once_and_keeps_the_ca_and_the_tokens() {
    let (cluster, lost) = cluster_with_data().await;
    let survivor = cluster.server("S1");
    let request = format!("{lost}:S1");
    let flags = ["--recover", &request];

    restart(&cluster, "S1", &flags).await;
    survivor.until_says("--recover refused").await;
    assert_eq!(id(&cluster).await, lost, "the other voters have their data");

    ["S2", "S3"].iter().for_each(|name| cluster.wipe(name));
    start(&cluster, &["S2"], &flags);
    survivor.stop(Signal::TERM).await.expect(0);
    start(&cluster, &["S1"], &flags);
    // While S3 is silent, the survivor lives, and changes nothing.
    until("S1 waits for S3", async || {
        let answer = survivor.admin("health --ready").await;
        ensure(answer.stderr.contains("recovering"), answer)
    })
    .await;
    survivor.admin("health").await.expect(0);
    restart(&cluster, "S1", &[]).await;
    start(&cluster, &["S3"], &flags);
    until("the doctor names the step", async || {
        let report = survivor.admin("doctor").await.stdout;
        ensure(report.contains(&format!("--recover {request}")) && !report.contains("Start the node"), report)
    })
    .await;
    assert_eq!(id(&cluster).await, lost);

    restart(&cluster, "S1", &flags).await;
    let recovered = until_settled(survivor).await.cluster_id.clone().expect("an id");
    assert_ne!(recovered, lost);
    // The login from before the loss has the CA and a token.
    assert_eq!(as_user(&cluster, "client add 1").await.expect(0).parse::<i64>(), 6);

    // A second loss needs a person again.
    ["S2", "S3"].iter().for_each(|name| cluster.wipe(name));
    start(&cluster, &["S2", "S3"], &flags);
    restart(&cluster, "S1", &flags).await;
    assert_eq!(id(&cluster).await, recovered);
}

#[tokio::test]
async fn a_survivor_that_is_behind_the_archive_stays_as_it_is() {
    let (cluster, lost) = cluster_with_data().await;
    let (survivor, other) = (cluster.server("S1"), cluster.server("S2"));
    let backups = cluster.dir().join("backups");
    fs::create_dir(&backups).expect("a directory");
    other.soon(&format!("backup schedule --every 1h --continuous --to {}", backups.display())).await;
    as_user(&cluster, "client add 1 --copies all").await.expect(0);
    survivor.stop(Signal::TERM).await.expect(0);
    let added: Value = as_user(&cluster, "client add 1 --json").await.expect(0).json();
    until_archived(&cluster, added["revision"].as_u64().expect("a revision")).await;

    cluster.kill9_all();
    ["S2", "S3"].iter().for_each(|name| cluster.wipe(name));
    start(&cluster, &ALL, &["--recover", &format!("{lost}:S1")]);
    survivor.until_says("a restore loses less").await;
    assert_eq!(id(&cluster).await, lost);
}

#[tokio::test]
async fn a_malformed_value_is_a_usage_error() {
    let dir = quorate_harness::temp_dir("recover-");
    let words = ["node", "--data", &dir.path().to_string_lossy()];
    cli::with_environment(words, &[("QUORATE_RECOVER", "S1")]).await.fails(2, "QUORATE_RECOVER");
}
