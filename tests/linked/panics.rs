//! A bug in a user's service on real processes, and the guide's two ways to mend it.

use quorate::client::ReadLevel;
use quorate_harness::{Cluster, PATIENCE, Setup, ensure, example};
use quorate_server::doctor::finding::Kind;
use serde_json::{Value, json};

use crate::advice::Doctor;

async fn fragile(setup: Setup) -> Cluster {
    Cluster::with(Setup { program: Some(example("fragile")), ..setup }).await
}

#[tokio::test]
async fn a_query_that_panics_is_asked_once_and_stops_no_server() {
    let cluster = fragile(Setup::bare(3)).await;
    let client = cluster.client().attempt_timeout(PATIENCE).build().expect("a client");
    let params = [("among", "0"), ("note", "")];
    let asked = client.query::<Value>("shares", "divide", &params, ReadLevel::Linearizable).await;
    let error = asked.expect_err("a division by zero");
    assert_eq!((error.code(), error.refused().map(|it| it.status)), (Some("panicked"), Some(500)), "{error}");
    cluster.check_serves().await;
    let panics = || {
        cluster
            .names()
            .iter()
            .map(|name| cluster.server(name).log().matches("panic contained").count())
            .sum::<usize>()
    };
    cluster.until("the panic is logged", async || ensure(panics() > 0, "not yet")).await;
    assert_eq!(panics(), 1);
    assert_eq!(cluster.running().len(), 3);
}

/// The test of the doctor's advice.
pub(crate) async fn a_panic_without_a_dry_run_is_named_and_a_mended_build_continues(kind: Kind) {
    let mut cluster = fragile(Setup::nodes(3)).await;
    cluster.cli("client add 5").await.expect(0);
    // On a busy machine, the time limit can end before the command is sent.
    let send = async || {
        cluster
            .cli("call shares divide among=0 note=<$secret> --timeout 2s")
            .await
            .ok()
            .expect_err("no reply");
        let has_panicked = |name: &String| cluster.server(name).log().contains("service panicked");
        ensure(cluster.names().iter().any(has_panicked), "no server has panicked")
    };
    cluster.until("the command is in the log", send).await;
    // Each node keeps its data, and launches its server again.
    let primary = cluster
        .until("a server has panicked twice", async || {
            let has_panicked =
                |name: &String| cluster.server(name).log().matches("service panicked").count() > 1;
            cluster.names().into_iter().find(has_panicked).ok_or_else(String::new)
        })
        .await;
    let line = cluster.until_logged(&primary, "service panicked").await;
    assert!(["shares", "revision=", "the command divide"].iter().all(|part| line.contains(part)), "{line}");
    assert!(!cluster.server(&primary).log().contains("$secret"), "the log has a user's data");
    cluster.kill9_all();

    let dir = cluster.server(&primary).data.display().to_string();
    let offline = ["doctor", "--offline", &dir];
    Doctor::offline(&cluster, &[&primary]).finds(kind).await;
    cluster
        .run(&offline)
        .await
        .expect(1)
        .says("the service shares panicked at revision ")
        .says("in the command divide: attempt to divide by zero")
        .says("\n> POST shares/divide {\"among\":0,\"note\":\"\\u003c\\u0024secret>\"}\n");

    let mut mended = cluster.command(&offline);
    mended.env("MENDED", "1");
    quorate_harness::cli::run(mended).await.expect(0).says("no findings");
    for name in cluster.names() {
        cluster.server_mut(&name).env.push(("MENDED".to_owned(), "1".to_owned()));
    }
    cluster.restart_all().await;
    assert_eq!(cluster.cli("client get").await.expect(0).stdout, "5\n");
    cluster.cli("call shares divide among=0 note=").await.fails(1, "nobody");
    cluster.equal_hashes().await;
}

#[tokio::test]
async fn no_bug_stops_a_server_and_a_rolling_upgrade_mends_it() {
    let mut cluster = Cluster::with(Setup { program: Some(example("buggy")), ..Setup::nodes(3) }).await;
    let backups = cluster.dir().join("backups").display().to_string();
    cluster.cli(&format!("backup schedule --every 1h --to {backups}")).await.expect(0);
    cluster.until("a backup exists", async || cluster.run(&["backup", "verify", &backups]).await.ok()).await;
    cluster.cli("call buggy count name=ada").await.expect(0).says("value: 1");
    for bug in ["loop", "changed_row", "panic"] {
        cluster.cli(&format!("call buggy count name=ada bug={bug} --timeout 60s")).await.fails(1, "panicked");
    }
    cluster.cli("query buggy count name=ada bug=changed_row").await.fails(1, "its table counts");
    cluster.cli("call buggy count name=tripwire").await.expect(0);
    let printed = async || cluster.cli("cluster panics").await.expect(0).stdout;
    let has_all =
        async || ensure(printed().await.matches("> TIME").count() == 4, "not each callback has failed");
    cluster.until("the other callbacks fail", has_all).await;
    assert!(printed().await.contains("\n> POST buggy/count {\"name\":\"ada\",\"bug\":\"panic\"}\n---\n"));
    cluster
        .cli("doctor")
        .await
        .expect(1)
        .says("[skipped_calls]")
        .says("service buggy, callback apply: 3 skipped");
    let overview = cluster.http.ok(&(cluster.url("S1") + "/v1/cluster/overview")).await.expect("an overview");
    assert!(overview.contains("service buggy, callback apply: 3 skipped"), "{overview}");
    let metrics = cluster.http.ok(&(cluster.url("S1") + "/metrics")).await.expect("metrics");
    assert!(
        metrics.contains("quorate_service_panics_total{service=\"buggy\",callback=\"apply\"} 3\n"),
        "{metrics}"
    );
    cluster.cli("call buggy count name=ada").await.expect(0).says("value: 2");
    assert!(cluster.names().iter().all(|name| !cluster.server(name).log().contains("server exited")));

    for name in cluster.names() {
        cluster.server_mut(&name).env.push(("MENDED".to_owned(), "1".to_owned()));
        cluster.terminate(&name).await;
        cluster.restart(&name).await;
        cluster.settled().await;
        cluster.cli("call buggy count name=ada bug=panic").await.fails(1, "panicked");
    }
    let mut verify = cluster.command(&["backup", "verify", &backups]);
    verify.env("MENDED", "1");
    quorate_harness::cli::run(verify).await.expect(0);
    cluster.soon("cluster upgrade finalize").await;
    cluster.cli("call buggy count name=ada bug=panic").await.fails(1, "mended");
    cluster.cli("query buggy count name=ada").await.expect(0).says("value: 2");
    cluster.cli("cluster panics").await.expect(0).says("No call has panicked");
    cluster.equal_hashes().await;
}

#[tokio::test]
async fn an_administrator_closes_all_sessions_although_the_end_of_each_loops() {
    let cluster = Cluster::with(Setup { program: Some(example("buggy")), ..Setup::bare(1) }).await;
    let mut sessions = Vec::new();
    for _ in 0..3 {
        let client = cluster.client().build().expect("a client");
        client.command::<Value>("buggy", "count", &json!({ "name": "snare" })).await.expect("a count");
        sessions.push(client);
    }
    let open =
        async || cluster.cli("cluster sessions list --json").await.expect(0).json()["sessions"].clone();
    let ids =
        Vec::from_iter(open().await.as_array().expect("a list").iter().map(|it| it["session"].to_string()));
    assert_eq!(ids.len(), 3);
    cluster.cli(&format!("cluster sessions close {}", ids.join(" "))).await.expect(0);
    assert_eq!(open().await, json!([]));
}
