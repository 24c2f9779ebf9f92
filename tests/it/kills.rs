//! Repeated kill -9 under load. Each counter must contain every acknowledged add exactly once.

use futures_util::future::join_all;
use quorate_harness::http::{NoReply, Reply};
use quorate_harness::{Cluster, Load};
use serde_json::json;

const CLIENTS: usize = 8;
const COUNTERS: [&str; 3] = ["hits", "stock", "points"];
/// Number of adds between two kills, so that the load is always running.
const SWING: u64 = 100;

/// The client combines the adds of its callers into batches, but each is retried on its own.
#[tokio::test]
async fn no_add_of_a_shared_client_is_lost_when_the_primary_is_killed() {
    let cluster = Cluster::for_failover().await;
    let load = Load::share(100, &COUNTERS, &cluster.client());
    for _ in 0..2 {
        load.progress(&cluster, SWING).await;
        let primary = cluster.primary().await;
        cluster.kill9(&primary);
        load.progress(&cluster, SWING).await;
        cluster.restart(&primary).await;
    }
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
}

#[tokio::test]
async fn no_add_is_lost_when_servers_are_killed() {
    let cluster = Cluster::for_failover().await;
    let load = Load::start(CLIENTS, &COUNTERS, &cluster.client());
    for mode in ["passive", "active"] {
        load.progress(&cluster, SWING).await;
        cluster.set("mode", mode).await;
        for is_primary in [true, false] {
            load.progress(&cluster, SWING).await;
            let victim = if is_primary { cluster.primary().await } else { cluster.backup().await };
            cluster.kill9(&victim);
            load.progress(&cluster, SWING).await;
            cluster.restart(&victim).await;
        }
        load.progress(&cluster, SWING).await;
        cluster.kill9_all();
        cluster.restart_all().await;
    }
    load.progress(&cluster, SWING).await;
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
}

/// SIGSTOP makes the primary hang: its connections stay open, but it does not answer. It must be
/// replaced like a dead one, and requests that were forwarded to it must not block later ones.
#[tokio::test]
async fn no_add_is_lost_when_the_primary_hangs() {
    let cluster = Cluster::for_failover().await;
    let load = Load::start(CLIENTS, &COUNTERS, &cluster.client());
    for _ in 0..3 {
        load.progress(&cluster, SWING).await;
        let primary = cluster.primary().await;
        cluster.pause(&primary);
        let backups: Vec<String> = cluster.names().into_iter().filter(|name| *name != primary).collect();
        // More requests than a server forwards at a time.
        let sent: Vec<_> =
            (0..16).map(|n| tokio::spawn(add(&cluster, &backups[n % backups.len()]))).collect();
        for backup in &backups {
            let is_new = |name: &str| name != primary;
            cluster
                .until_own(backup, "has a new primary", |it| it["primary"].as_str().is_some_and(is_new))
                .await;
        }
        // The new primary must free the slots for forwarded requests. Otherwise all waiting adds
        // would time out.
        let waiting = sent.iter().any(|add| !add.is_finished());
        let replies = join_all(sent).await;
        let timed_out = |reply: &_| matches!(reply, Ok(Ok(reply)) if Reply::code(reply) == "timeout");
        assert!(
            !waiting || !replies.iter().all(timed_out),
            "requests to the hung primary block the others: {replies:?}"
        );
        load.progress(&cluster, SWING).await;
        cluster.resume(&primary);
        cluster.wait_all_ready().await;
    }
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
}

/// Sends one add to a server.
fn add(cluster: &Cluster, server: &str) -> impl Future<Output = Result<Reply, NoReply>> + use<> {
    let (http, url) = (cluster.http.clone(), format!("{}/v1/counter/add", cluster.url(server)));
    async move { http.post(&url, &json!({"name": "other", "amount": 1})).await }
}
