//! Servers that return after a failure or a shutdown: from the log, and by a snapshot.

use futures_util::future::join_all;
use quorate_harness::{Cluster, Load, Setup, Signal};

const CLIENTS: usize = 8;
const COUNTERS: [&str; 2] = ["hits", "stock"];
const SWING: u64 = 100;

/// Starts a cluster that purges its log soon.
async fn purging_cluster() -> Cluster {
    let flags = vec!["--log-keep".to_owned(), "10".to_owned()];
    let cluster = Cluster::with(Setup { flags, ..Setup::default() }).await;
    cluster.flush_often().await;
    cluster
}

async fn revision(cluster: &Cluster, server: &str) -> u64 {
    let status = cluster.status(server).await.expect("a status");
    status["revision"].as_u64().expect("a revision")
}

/// While the server was down, the log was purged. The server gets a snapshot during writes, and the
/// snapshot is durable at once.
#[tokio::test]
async fn a_server_that_missed_a_purge_gets_a_snapshot() {
    let cluster = purging_cluster().await;
    let load = Load::start(CLIENTS, &COUNTERS, &cluster.client());
    load.progress(&cluster, SWING).await;
    let down = cluster.backup().await;
    cluster.kill9(&down);
    // The stopped server cannot have more than this, even with the entries that were in flight.
    let primary = cluster.primary().await;
    let known = revision(&cluster, &primary).await + CLIENTS as u64;
    cluster.until_purged(&primary, known).await;

    let before = cluster.snapshots(&down);
    cluster.restart(&down).await;
    cluster.until_snapshot(&down, before).await;
    // The server's own log also begins later, so it cannot have caught up from the log.
    cluster.until_purged(&down, known).await;
    load.progress(&cluster, SWING).await;
    cluster.kill9(&down);
    cluster.restart(&down).await;
    load.progress(&cluster, SWING).await;
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
}

/// Kills a server while it installs a large snapshot. It must keep either the old or the new state,
/// and have the new one in the end.
#[tokio::test]
async fn kills_during_the_installation_of_a_snapshot_do_no_harm() {
    let cluster = purging_cluster().await;
    let down = cluster.backup().await;
    cluster.kill9(&down);
    let client = cluster.client().build().expect("a client");
    let text = "x".repeat(256 << 10);
    let set =
        async |n: u64| client.register(format!("text {n}")).set(&text).await.map(|reply| reply.revision);
    let revisions = join_all((0..96).map(set)).await;
    let known = revisions.into_iter().map(|revision| revision.expect("a text is set")).max().expect("many");
    let load = Load::start(CLIENTS, &COUNTERS, &cluster.client());
    let primary = cluster.primary().await;
    cluster.until_purged(&primary, known).await;
    load.verify(&cluster).await;

    for _ in 0..3 {
        let before = cluster.snapshots(&down);
        cluster.start_server(&down);
        cluster
            .until(&format!("{down} installs a snapshot, or has installed one"), async || {
                let ready = cluster.http.ok(&format!("{}/readyz", cluster.url(&down))).await;
                if cluster.snapshots(&down) > before { Ok(()) } else { ready.map(drop) }
            })
            .await;
        cluster.kill9(&down);
    }
    cluster.until_snapshot(&down, 0).await;
    cluster.restart(&down).await;
    cluster.equal_hashes().await;
}

/// Shuts all servers down at the same time and starts them again. No state may be lost.
#[tokio::test]
async fn the_state_survives_a_shutdown_of_all_servers() {
    let cluster = Cluster::start(3).await;
    let load = Load::start(CLIENTS, &COUNTERS, &cluster.client());
    load.progress(&cluster, SWING).await;
    load.verify(&cluster).await;
    let before = cluster.equal_hashes().await;
    for name in cluster.names() {
        cluster.server(&name).signal(Signal::TERM);
    }
    for name in cluster.names() {
        let status = cluster.ended(&name).await;
        assert!(status.success(), "{name} ended with {status} after SIGTERM");
    }
    cluster.restart_all().await;
    let after = cluster.equal_hashes().await;
    assert!(after >= before, "revision {before} before, {after} after");
    let load = Load::start(CLIENTS, &["more"], &cluster.client());
    load.progress(&cluster, SWING).await;
    load.verify(&cluster).await;
}
