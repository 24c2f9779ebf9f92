//! A bug in a user's service on real processes, and the guide's way to mend it.

use quorate::client::ReadLevel;
use quorate_harness::{Cluster, PATIENCE, Setup, ensure, example};
use serde_json::Value;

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

#[tokio::test]
async fn a_command_that_panics_is_named_and_a_mended_build_continues() {
    let mut cluster = fragile(Setup::nodes(3)).await;
    cluster.cli("client add 5").await.expect(0);
    cluster.cli("call shares divide among=0 note=<$secret> --timeout 2s").await.ok().expect_err("no reply");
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
    let found = cluster.run(&offline).await.expect(1).says("[service_panicked]");
    found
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
