//! Disks that need 0.7 s or more for each read.

use std::time::Duration;

use quorate_harness::{Cluster, Setup, ensure};
use serde_json::{Value, json};

use crate::support::until_applied;

const TEXTS: usize = 20;

/// Replaces large texts in one entry, which reads each old one from the disk. Returns the cluster, and the
/// primary from before.
async fn write_with_slow_reads(millis: u64, is_slow: fn(bool) -> bool) -> (Cluster, String) {
    let mut cluster = Cluster::new(Setup::bare(3)).await;
    cluster.use_preloaded_faults();
    cluster.launch().await;
    let set = |text: &str| {
        let one = |n| json!({"register": {"set": {"name": format!("r{n}"), "text": text}}});
        Value::from_iter((0..TEXTS).map(one))
    };
    let primary = cluster.primary().await;
    let revision =
        until_applied(&cluster, &primary, "batch", set(&"x".repeat(1_000))).await[TEXTS - 1]["revision"]
            .as_u64();
    for name in cluster.names() {
        let is_flushed = async || {
            let status = cluster.status(&name).await?;
            ensure(status["flushed"].as_u64() >= revision, status)
        };
        cluster.until("the texts are on the disk", is_flushed).await;
    }
    for name in cluster.names().iter().filter(|name| is_slow(**name == primary)) {
        cluster.delay_reads(name, Duration::from_millis(millis));
    }
    // It may time out.
    let _ = cluster.http.post(&format!("{}/v1/batch", cluster.url(&primary)), &set("y")).await;
    cluster.until_logged(&primary, "disk reads are slow").await;
    (cluster, primary)
}

#[tokio::test]
async fn a_primary_hands_over_to_a_follower_that_does_better() {
    steps_down(700).await;
}

/// The watchdog sees progress after each of these reads.
#[tokio::test]
async fn a_primary_steps_down_if_each_read_takes_seconds() {
    steps_down(3_000).await;
}

async fn steps_down(millis: u64) {
    let (cluster, slow) = write_with_slow_reads(millis, |is_primary| is_primary).await;
    let has_left = async || ensure(cluster.primary().await != slow, "it still leads");
    cluster.until("another server leads", has_left).await;
    cluster.until_writable(&cluster.primary().await).await;
}

#[tokio::test]
async fn the_primary_stays_if_all_disks_are_slow() {
    let (cluster, primary) = write_with_slow_reads(700, |_| true).await;
    let shows_it = async || {
        let url = format!("{}/v1/cluster/overview", cluster.url(&primary));
        let overview = cluster.http.get(&url).await?.json();
        ensure(overview.to_string().contains(r#""code":"unhealthy""#), overview)
    };
    cluster.until("the dashboard names the slow disks", shows_it).await;
    cluster.until_writable(&primary).await;
    assert!(!cluster.server(&primary).log().contains("stepping down"), "{}", cluster.server(&primary).tail());
    assert_eq!(cluster.primary().await, primary);
}
