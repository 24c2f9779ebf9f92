//! Runs the services of `deploy/compose.yaml` and its override through restarts and lost volumes.

mod engine;

use std::path::Path;

use quorate_api::cluster::ClusterStatus;
use quorate_harness::{ensure, ok, step, until};

use self::engine::{BASE, Engine, WITH_RESTORE};
use crate::common::words;
use crate::operator::patiently;

const NODES: [&str; 3] = ["node1", "node2", "node3"];

pub(crate) async fn run(binary: &Path, release: &Path) {
    step!("Start three nodes");
    let mut engine = Engine::new().await;
    engine.install(binary).await;
    up(&engine, &NODES).await;
    // As Compose does, this does not wait for the nodes.
    engine.complete("front-init").await;
    for node in NODES {
        settled(&engine, node).await;
        engine.health(node).await.expect(0);
    }
    add_five(&engine).await;
    ok!("three healthy voters");

    step!("Start the front end, also after it has lost its volume");
    for number in 0..2 {
        engine.complete("front-init").await;
        engine.start("front").await;
        until("the front end is healthy", async || engine.health("front").await.ok()).await;
        engine.soon("node2", "curl -fsS http://front:8300/leader").await;
        let order = r#"curl -sS -d '{"stock":"FishCo","side":"sell","quantity":1}' http://front:8300/orders"#;
        assert_eq!(engine.exec("node2", order).await.json()["number"], number);
        ok!("it has taken order {number}");
        engine.stop("front").await;
        engine.new_volume("front").await;
    }

    step!("Stop and start all nodes");
    for node in NODES {
        engine.stop(node).await;
    }
    up(&engine, &NODES).await;
    settled(&engine, "node1").await;
    assert_eq!(client(&engine, "node3", "get").await, 5);
    ok!("the counter is still 5");

    lose_volumes(&engine).await;
    lose_all_nodes(&mut engine).await;

    step!("Open volumes that the compose.yaml of 0.3.0 has created");
    for node in NODES {
        engine.stop(node).await;
        engine.new_volume(node).await;
    }
    engine.new_volume("join").await;
    engine.install(release).await;
    engine.configure(BASE, "").await;
    with_join_token(&engine).await;
    engine.install(binary).await;
    up(&engine, &NODES).await;
    settled(&engine, "node1").await;
    lose_volumes(&engine).await;
}

async fn lose_volumes(engine: &Engine) {
    step!("Lose the volumes of node1 and of the secret");
    engine.stop("node1").await;
    engine.new_volume("node1").await;
    engine.new_volume("join").await;
    up(engine, &["node1"]).await;
    settled(engine, "node1").await;
    assert_eq!(client(engine, "node1", "get").await, 5);
    ok!("node1 has joined the same cluster");
}

async fn lose_all_nodes(engine: &mut Engine) {
    step!("Add compose.restore.yaml, schedule backups, and lose the volumes of all nodes");
    for node in NODES {
        engine.stop(node).await;
    }
    engine.configure(WITH_RESTORE, "").await;
    up(engine, &NODES).await;
    settled(engine, "node1").await;
    let schedule = "quorate backup schedule --every 1h --to /var/backups/quorate --continuous";
    engine.exec("node1", schedule).await.expect(0);
    engine.soon("node1", "quorate backup verify /var/backups/quorate").await;
    for node in NODES {
        engine.stop(node).await;
        engine.new_volume(node).await;
    }
    up(engine, &NODES).await;
    let find = "quorate health --ready 2>&1 | grep -Eo 'QUORATE_REPLACES=[0-9a-f]+:[0-9]+'";
    engine.soon("node1", find).await;
    let found = engine.exec("node1", find).await.expect(0).stdout;
    engine.configure(WITH_RESTORE, found.lines().next().expect("a variable")).await;
    for node in NODES {
        engine.stop(node).await;
    }
    up(engine, &NODES).await;
    settled(engine, "node1").await;
    assert_eq!(client(engine, "node1", "get").await, 5);
    ok!("the nodes have waited for QUORATE_REPLACES, and restored the counter");
}

/// Creates a cluster whose counter is 5 with the commands of 0.3.0, and stops it.
async fn with_join_token(engine: &Engine) {
    let init = "quorate node init --host node1 --name node1 --bind 0.0.0.0 &&
        cp /var/lib/quorate/node/join.token /var/lib/quorate-join/token";
    engine.exec("init", init).await.expect(0);
    for node in NODES {
        let others = Vec::from_iter(NODES.into_iter().filter(|other| *other != node)).join(",");
        let line = format!("node --host {node} --join {others} --token-file /var/lib/quorate-join/token");
        engine.start_with(node, &words(&line)).await;
    }
    settled(engine, "node1").await;
    add_five(engine).await;
    for node in NODES {
        engine.stop(node).await;
    }
}

async fn add_five(engine: &Engine) {
    engine.exec("node1", "quorate token create app --allow '*=write' >~/app.token").await.expect(0);
    assert_eq!(client(engine, "node2", "add 5").await, 5);
}

async fn up(engine: &Engine, nodes: &[&str]) {
    engine.complete("init").await;
    for node in nodes {
        engine.start(node).await;
    }
}

async fn settled(engine: &Engine, node: &str) {
    let probe = async || {
        let status: ClusterStatus = engine.exec(node, "quorate cluster status --json").await.ok()?.parse();
        ensure(status.membership.voters.len() == 3 && status.settled == Some(true), status)
    };
    patiently(&format!("{node} sees three voters"), probe).await;
}

async fn client(engine: &Engine, node: &str, words: &str) -> i64 {
    let flags = "--servers https://127.0.0.1:8001 --ca /var/lib/quorate/ca.pem --token-file ~/app.token";
    engine.exec(node, &format!("quorate client {flags} --timeout 60s {words}")).await.expect(0).parse()
}
