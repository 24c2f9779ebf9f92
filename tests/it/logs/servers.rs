//! Servers without a working output, through a kill, membership changes, a snapshot, changes of the
//! mode, and SIGTERM.

use quorate_harness::sink::Sink;
use quorate_harness::{Cluster, Setup};
use serde_json::json;

use super::lost;
use crate::passive::set_mode;
use crate::support::until_applied;

#[tokio::test]
async fn servers_work_if_their_output_is_closed() {
    check_servers(Sink::Closed).await;
}

#[tokio::test]
async fn servers_work_if_their_output_is_stuck() {
    check_servers(Sink::stuck()).await;
}

async fn add(cluster: &Cluster, name: &str) -> i64 {
    let reply = until_applied(cluster, name, "counter/add", json!({"amount": 1})).await;
    reply["value"].as_i64().expect("a value")
}

async fn check_servers(sink: Sink) {
    let is_closed = matches!(sink, Sink::Closed);
    // A short log, so that a server that was down needs a snapshot.
    let flags = ["--transcript", "--log-keep", "10"].map(str::to_owned).to_vec();
    let cluster = Cluster::with(Setup { flags, sink, ..Setup::default() }).await;
    cluster.flush_often().await;
    let (primary, backup) = (cluster.primary().await, cluster.backup().await);
    cluster.kill9(&backup);
    let mut value = 0;
    for _ in 0..50 {
        value = add(&cluster, &primary).await;
    }
    cluster.until_purged(&primary, 20).await;
    // First restart the backup with its old disk, then with an empty one. That changes the
    // membership, and needs a snapshot.
    cluster.restart(&backup).await;
    cluster.wipe(&backup);
    cluster.start_server(&backup);
    cluster.settle(&backup).await;
    // Every server must learn the new mode.
    let backup = cluster.backup().await;
    set_mode(&cluster, "passive", &backup).await;
    set_mode(&cluster, "active", &backup).await;
    // Kill the primary, so that leadership moves.
    let primary = cluster.primary().await;
    cluster.kill9(&primary);
    assert_eq!(add(&cluster, &backup).await, value + 1, "a command was lost or repeated");
    cluster.restart(&primary).await;
    cluster.equal_hashes().await;
    for name in cluster.names() {
        cluster.http.ok(&format!("{}/healthz", cluster.url(&name))).await.expect("the server is alive");
        let lost = lost(&cluster, &cluster.url(&name)).await.expect("the metric");
        assert_eq!(lost > 0, is_closed, "{name} has lost {lost} lines");
    }
    for name in cluster.names() {
        assert_eq!(cluster.terminate(&name).await.code(), Some(0), "{name}");
    }
}
