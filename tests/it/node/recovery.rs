//! `quorate node --recover`

use std::fs;
use std::path::PathBuf;

use quorate_harness::{Cluster, Signal, cli, ensure, until};
use serde_json::Value;

use super::peers::{as_user, log_in, machines, start, start_ahead, until_archived};
use super::{ALL, until_settled};

const LOST: [&str; 2] = ["S2", "S3"];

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

/// Waits until the doctor advises a recovery, and returns the flag's value.
async fn doctors_value(cluster: &Cluster) -> String {
    until("the doctor names the step", async || {
        let report = cluster.server("S1").admin("doctor").await.stdout;
        ensure(!report.contains("Start the node"), &report)?;
        let value = report.split_whitespace().skip_while(|word| *word != "--recover").nth(1);
        value.map(str::to_owned).ok_or(report.clone())
    })
    .await
}

/// Gives the other nodes a new directory, and returns their old ones.
fn swap_disks(cluster: &Cluster, suffix: &str, replacements: Option<[PathBuf; 2]>) -> [PathBuf; 2] {
    LOST.iter().for_each(|name| cluster.kill9(name));
    let kept = LOST.map(|name| {
        let data = &cluster.server(name).data;
        let kept = data.with_extension(suffix);
        fs::rename(data, &kept).expect("a move");
        kept
    });
    for (name, dir) in LOST.iter().zip(replacements.into_iter().flatten()) {
        fs::rename(dir, &cluster.server(name).data).expect("a move");
    }
    start(cluster, &LOST, &[]);
    kept
}

#[tokio::test]
async fn the_doctors_step_recovers_once_and_keeps_the_ca_and_the_tokens() {
    let (cluster, lost) = cluster_with_data().await;
    let survivor = cluster.server("S1");
    swap_disks(&cluster, "old", None);
    let request = doctors_value(&cluster).await;
    let flags = ["--recover", &request];

    cluster.kill9("S3");
    restart(&cluster, "S1", &flags).await;
    // While S3 is silent, the survivor lives, and changes nothing.
    until("S1 waits for S3", async || {
        let answer = survivor.admin("health --ready").await;
        ensure(answer.stderr.contains("recovering"), answer)
    })
    .await;
    survivor.admin("health").await.expect(0);
    restart(&cluster, "S1", &[]).await;
    start(&cluster, &["S3"], &flags);
    assert_eq!(doctors_value(&cluster).await, request);
    assert_eq!(id(&cluster).await, lost);

    restart(&cluster, "S1", &flags).await;
    let recovered = until_settled(survivor).await.cluster_id.clone().expect("an id");
    assert_ne!(recovered, lost);
    // The login from before the loss has the CA and a token.
    assert_eq!(as_user(&cluster, "client add 1").await.expect(0).parse::<i64>(), 6);

    // A second loss needs a person again.
    LOST.iter().for_each(|name| cluster.wipe(name));
    start(&cluster, &LOST, &flags);
    restart(&cluster, "S1", &flags).await;
    assert_eq!(id(&cluster).await, recovered);
}

#[tokio::test]
async fn a_survivor_whose_clock_is_ahead_expires_no_key() {
    let (cluster, lost) = cluster_with_data().await;
    as_user(&cluster, "kv set session x --ttl 1h").await.expect(0);
    as_user(&cluster, "client add 1 --copies all").await.expect(0);
    swap_disks(&cluster, "old", None);
    let request = doctors_value(&cluster).await;
    cluster.kill9("S1");
    start_ahead(&cluster, "S1", &["--recover", &request]);
    cluster.server("S1").until_says("clock differs").await;
    cluster.kill9("S1");
    start(&cluster, &["S1"], &["--recover", &request]);
    assert_ne!(until_settled(cluster.server("S1")).await.cluster_id, Some(lost));
    as_user(&cluster, "kv get session").await.expect(0);
}

#[tokio::test]
async fn a_refused_setting_does_not_act_after_a_later_loss() {
    let (cluster, lost) = cluster_with_data().await;
    let survivor = cluster.server("S1");
    let disks = swap_disks(&cluster, "old", None);
    let request = doctors_value(&cluster).await;
    let flags = ["--recover", &request];

    swap_disks(&cluster, "empty", Some(disks));
    as_user(&cluster, "client add 1 --timeout 60s").await.expect(0);
    restart(&cluster, "S1", &flags).await;
    survivor.until_says("still has its data").await;
    until_settled(survivor).await;
    as_user(&cluster, "client add 1 --copies all").await.expect(0);

    swap_disks(&cluster, "later", None);
    restart(&cluster, "S1", &flags).await;
    survivor.until_says("the cluster has continued after revision").await;
    assert_eq!(id(&cluster).await, lost);
}

#[tokio::test]
async fn the_survivor_stops_old_disks_that_return_to_the_addresses_of_new_members() {
    let (cluster, lost) = cluster_with_data().await;
    let disks = swap_disks(&cluster, "old", None);
    restart(&cluster, "S1", &["--recover", &doctors_value(&cluster).await]).await;
    assert_ne!(until_settled(cluster.server("S1")).await.cluster_id, Some(lost));

    swap_disks(&cluster, "new", Some(disks));
    for name in LOST {
        cluster.server(name).until_says("has replaced its cluster").await;
    }
}

#[tokio::test]
async fn a_survivor_that_is_behind_the_archive_stays_as_it_is_until_that_is_given_up() {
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
    LOST.iter().for_each(|name| cluster.wipe(name));
    let request = format!("{lost}:S1:{}", added["revision"]);
    start(&cluster, &ALL, &["--recover", &request]);
    survivor.until_says("a restore loses less").await;
    assert_eq!(id(&cluster).await, lost);

    // A mount point without its volume, and then nothing at all.
    fs::remove_dir_all(&backups).and_then(|()| fs::create_dir(&backups)).expect("the backups");
    restart(&cluster, "S1", &["--recover", &request]).await;
    survivor.until_says("has no backup of this cluster. To recover without them").await;
    fs::remove_dir(&backups).and_then(|()| fs::write(&backups, "")).expect("a file in its place");
    let request = format!("{request}:ignore-backups");
    restart(&cluster, "S1", &["--recover", &request, "--restore-from", &backups.to_string_lossy()]).await;
    assert_ne!(until_settled(survivor).await.cluster_id, Some(lost));

    let is_stored =
        || fs::read_to_string(survivor.data.join("node/settings.json")).unwrap().contains("/backups");
    assert!(is_stored());
    restart(&cluster, "S1", &["--restore-from", "none"]).await;
    until_settled(survivor).await;
    assert!(!is_stored());

    fs::create_dir(cluster.dir().join("none")).expect("a directory");
    restart(&cluster, "S1", &["--restore-from", "none"]).await;
    survivor.soon("health").await;
    assert!(fs::read_to_string(survivor.data.join("node/settings.json")).unwrap().contains("/none"));
}

#[tokio::test]
async fn a_malformed_value_is_a_usage_error() {
    let dir = quorate_harness::temp_dir("recover-");
    let words = ["node", "--data", &dir.path().to_string_lossy()];
    cli::with_environment(words, &[("QUORATE_RECOVER", "S1")]).await.fails(2, "QUORATE_RECOVER");
}
