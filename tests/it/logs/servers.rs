//! Servers without a working output, through a kill, membership changes, a snapshot, changes of the
//! mode, and SIGTERM.

use quorate_harness::sink::Sink;
use quorate_harness::{Cluster, Setup, ensure};
use serde_json::json;

use super::lost;

#[tokio::test]
async fn servers_work_if_their_output_is_closed() {
    check_servers(Sink::Closed).await;
}

#[tokio::test]
async fn servers_work_if_their_output_is_stuck() {
    check_servers(Sink::stuck()).await;
}

async fn add(cluster: &Cluster, name: &str) -> Result<i64, String> {
    let url = format!("{}/v1/counter/add", cluster.url(name));
    let reply = cluster.http.post(&url, &json!({"amount": 1})).await?;
    let value = reply.json()["value"].as_i64();
    value.filter(|_| reply.status == 200).ok_or_else(|| format!("{reply:?}"))
}

async fn until_stale_reads_give(cluster: &Cluster, name: &str, status: u16) {
    let url = format!("{}/v1/counter/get?read=stale", cluster.url(name));
    let probe = async || ensure(cluster.http.get(&url).await?.status == status, &url);
    cluster.until(&format!("{name} answers {status}"), probe).await;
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
        value = cluster.until("a write is done", async || add(&cluster, &primary).await).await;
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
    cluster.set("mode", "passive").await;
    until_stale_reads_give(&cluster, &backup, 421).await;
    cluster.set("mode", "active").await;
    until_stale_reads_give(&cluster, &backup, 200).await;
    // Kill the primary, so that leadership moves.
    let primary = cluster.primary().await;
    cluster.kill9(&primary);
    let next = cluster.until("another server accepts writes", async || add(&cluster, &backup).await).await;
    assert_eq!(next, value + 1, "a command was lost or repeated");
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
