//! Servers whose cluster version is too old to serve. `scripts/scenarios/upgrade.sh` runs them beside the last release.

use quorate_harness::{Cluster, ensure, example};

use super::at_version_6;

const NAMES: [&str; 3] = ["S1", "S2", "S3"];

/// Restores a backup of release 0.6.0, and lets two more servers join and vote.
async fn three_at_version_6() -> Cluster {
    let mut cluster = at_version_6().await;
    cluster.make_join_token().await;
    for name in ["S2", "S3"] {
        cluster.add(name);
        cluster.start_server(name);
        cluster.wait_in_sync(name).await;
        cluster.soon(&format!("cluster promote {name}")).await;
    }
    cluster
}

/// Waits until the server gives this remedy, and checks that it is not ready.
async fn advises(cluster: &Cluster, name: &str, remedy: &str) {
    let has_remedy = async || {
        let reason = cluster.own_status(name).await?.reason.unwrap_or_default();
        ensure(reason.contains(remedy), reason)
    };
    cluster.until(&format!("{name} says: {remedy}"), has_remedy).await;
    cluster.until_logged(name, remedy).await;
    let probe = cluster.http.get(&format!("{}/readyz", cluster.url(name))).await.expect("an answer");
    assert_eq!(probe.status, 503);
}

#[tokio::test]
async fn finalize_works_although_no_server_is_ready() {
    let cluster = three_at_version_6().await;
    for name in NAMES {
        advises(&cluster, name, "Run `quorate cluster upgrade finalize`").await;
    }
    let status = cluster.cluster_status().await.expect("a status");
    assert!(status.servers.iter().all(|member| member.ready == Some(false)), "{status:?}");
    cluster.cli("cluster safe-to-stop S2").await.expect(1);
    let findings = cluster.cli("doctor").await.expect(1).says("[not_finalized]").stdout;
    assert!(!findings.contains("[not_ready]"), "{findings}");

    // Any one server is enough.
    cluster.soon(&format!("cluster upgrade finalize --no-discover --servers {}", cluster.url("S3"))).await;
    cluster.wait_all_ready().await;
    assert_eq!(cluster.soon("client get hits").await.stdout, "5\n");
}

#[tokio::test]
async fn beside_older_members_a_server_asks_for_a_rollback_and_does_not_lead() {
    let mut cluster = three_at_version_6().await;
    let older = cluster.server("S1").program.clone();
    cluster.terminate("S1").await;
    cluster.server_mut("S1").program = example("next_version");
    cluster.start_server("S1");
    let remedy = "roll the upgraded servers back";
    advises(&cluster, "S1", remedy).await;
    let through_s1 = format!("--no-discover --servers {}", cluster.url("S1"));
    cluster.cli(&format!("cluster upgrade finalize {through_s1}")).await.fails(1, remedy);

    cluster.soon("cluster transfer S1").await;
    cluster
        .until_status("an older member leads", |it| matches!(it.primary.as_deref(), Some("S2" | "S3")))
        .await;

    cluster.terminate("S1").await;
    cluster.server_mut("S1").program = older;
    cluster.start_server("S1");
    cluster.soon("cluster upgrade finalize").await;
    cluster.wait_all_ready().await;
}
