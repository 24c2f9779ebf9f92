//! `--memory`, and an upgrade with more data than that memory allows.

use std::time::{Duration, Instant};

use quorate_harness::cli;
use serde_json::json;

use crate::history::{at_version_4, sh};

#[tokio::test]
async fn finalize_refuses_to_stop_writes_until_the_memory_grows_or_its_limit_is_off() {
    let mut cluster = at_version_4().await;
    cluster.terminate("S1").await;
    cluster.server_mut("S1").flags.push("--memory=32MiB".to_owned());
    cluster.restart("S1").await;
    // A quarter of the memory is for the data.
    let fill = r#"printf '{"counter":"%0250d","value":1}\n' $(seq 25000) | quorate import - --timeout 120s"#;
    sh(&cluster, fill).await.expect(0);
    cluster.cli("cluster upgrade finalize").await.fails(1, "--no-memory-limit");
    assert_eq!(cluster.cli("cluster upgrade status --json").await.expect(0).json()["version"], 4);
    cluster.cli("cluster upgrade finalize --no-memory-limit").await.expect(0);
    cluster.cli("client add new 1").await.expect(0);
    cluster.cli("cluster set limit-by-memory on").await.expect(0);
    cluster.cli("client add newer 1").await.expect(1);
}

#[tokio::test]
async fn a_server_that_has_just_started_finalizes_by_the_memory_of_the_majority() {
    let mut cluster = at_version_4().await;
    cluster.make_join_token().await;
    for name in ["S2", "S3"] {
        cluster.add(name);
        cluster.server_mut(name).flags.push("--memory=32MiB".to_owned());
        cluster.start_server(name);
        cluster.settle(name).await;
    }
    let fill = r#"printf '{"counter":"%0250d","value":1}\n' $(seq 25000) | quorate import - --timeout 120s"#;
    sh(&cluster, fill).await.expect(0);
    cluster.terminate("S1").await;
    cluster.start_server("S1");
    let url = format!("{}/v1/cluster/finalize", cluster.url("S1"));
    // Without a pause, because the server soon learns of the others' memory by itself.
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let reply = cluster.http.post(&url, &json!({})).await;
        assert!(
            !matches!(&reply, Ok(reply) if reply.status == 200) && Instant::now() < deadline,
            "{reply:?}"
        );
        if reply.is_ok_and(|reply| reply.body.contains("--no-memory-limit")) {
            break;
        }
    }
}

#[tokio::test]
async fn too_little_memory_is_a_usage_error() {
    for command in ["server", "node"] {
        cli::with_environment([command, "--memory", "256"], &[]).await.fails(2, "at least 32MiB");
    }
}
