//! A server that returns by a snapshot. `retries.rs` has the return from the log and after a shutdown.

use futures_util::future::join_all;
use quorate_harness::{Cluster, Load, Setup};

/// Kills a server while it installs a large snapshot. It must keep either the old or the new state,
/// and have the new one in the end.
#[tokio::test]
async fn kills_during_the_installation_of_a_snapshot_do_no_harm() {
    let cluster = Cluster::with(Setup::default().flags(&["--log-keep", "10"])).await;
    cluster.flush_often().await;
    let down = cluster.backup().await;
    cluster.kill9(&down);
    let client = cluster.client().build().expect("a client");
    let text = "x".repeat(256 << 10);
    let set =
        async |n: u64| client.register(format!("text {n}")).set(&text).await.map(|reply| reply.revision);
    let revisions = join_all((0..96).map(set)).await;
    let known = revisions.into_iter().map(|revision| revision.expect("a text is set")).max().expect("many");
    let load = Load::start(8, &["hits", "stock"], &cluster.client());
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
