//! The detector of a dead primary starts the failover, and nobody else can.

use quorate_api::deaths::DeathNotice;
use quorate_api::events::ClusterEvents;
use quorate_api::paths;
use quorate_harness::{Cluster, Load, Setup, ensure};

use super::{ALL, caller, until_settled};

#[tokio::test]
async fn the_detector_reports_a_killed_primary_and_no_other_caller_can() {
    let cluster = Cluster::with(Setup::nodes(3).production_timing()).await;
    until_settled(cluster.server("S1")).await;
    let load = Load::start(2, &["hits"], &cluster.client());
    // On a busy machine, an answer may come too late, and a timeout then decides.
    cluster
        .until("a notice causes an election", async || {
            let victim = cluster.primary().await;
            load.progress(&cluster, 20).await;
            cluster.crash(&victim);
            load.progress(&cluster, 20).await;
            until_settled(cluster.server(&victim)).await;
            let events: ClusterEvents = cluster.admin("S1", "cluster events --json").await.ok()?.parse();
            ensure(events.events.iter().any(|event| event.cause.contains("reported its death")), events)
        })
        .await;
    load.verify(&cluster).await;

    let primary = cluster.primary().await;
    let status = cluster.own_status(&primary).await.unwrap().server;
    let forged = DeathNotice::new(status.node_id.unwrap(), status.term.unwrap());
    for name in ALL.into_iter().filter(|name| *name != primary) {
        let (url, other) =
            (paths::url(cluster.url(name), paths::cluster::DEATHS), caller(cluster.server(name)));
        assert_eq!(other.post(&url).json(&forged).send().await.unwrap().status(), 403);
    }
}
