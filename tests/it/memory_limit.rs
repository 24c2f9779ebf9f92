//! `--memory`, and an upgrade with more data than that memory allows.

use quorate_harness::cli;

use crate::history::{at_version_6, sh};

#[tokio::test]
async fn finalize_can_turn_the_limit_off() {
    let mut cluster = at_version_6().await;
    cluster.cli("cluster upgrade finalize --no-memory-limit").await.expect(0);
    cluster.terminate("S1").await;
    cluster.server_mut("S1").flags.push("--memory=32MiB".to_owned());
    cluster.restart("S1").await;
    // A quarter of the memory is for the data.
    let fill = r#"printf '{"counter":"%0250d","value":1}\n' $(seq 25000) | quorate import - --timeout 120s"#;
    sh(&cluster, fill).await.expect(0);
    cluster.cli("cluster set limit-by-memory on").await.expect(0);
    cluster.cli("client add new 1").await.expect(1);
    cluster.cli("cluster upgrade finalize --no-memory-limit").await.expect(0);
    cluster.cli("client add new 1").await.expect(0);
}

#[tokio::test]
async fn too_little_memory_is_a_usage_error() {
    for command in ["server", "node"] {
        cli::with_environment([command, "--memory", "256"], &[]).await.fails(2, "at least 32MiB");
    }
}
