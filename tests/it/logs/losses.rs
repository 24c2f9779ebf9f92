//! Lost log lines are counted, and reported when writing works again.

use std::fs::OpenOptions;

use quorate_harness::sink::Sink;
use quorate_harness::{Cluster, Process, Setup, cli, ensure};
use serde_json::json;

use super::lost;

/// The reader of the log is missing for a while, as when a log collector restarts.
#[tokio::test]
async fn a_new_reader_of_the_log_learns_how_many_lines_are_missing() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let fifo = dir.path().join("fifo");
    assert!(cli::command("mkfifo").arg(&fifo).status().expect("mkfifo can be run").success());
    let first = OpenOptions::new().read(true).write(true).open(&fifo).expect("the pipe");
    let cluster = Cluster::with(Setup { sink: Sink::Fifo(fifo.clone()), ..Setup::bare(1) }).await;
    drop(first);
    let (url, settings) = (cluster.url("S1"), format!("{}/v1/cluster/settings", cluster.url("S1")));
    // Each change of the mode logs a line.
    cluster
        .until("lines are lost", async || {
            for mode in ["passive", "active"] {
                cluster.http.post(&settings, &json!({ "mode": mode })).await?;
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
            lost(&cluster, &url).await.and_then(|lines| ensure(lines >= 3, lines))
        })
        .await;
    let mut cat = cli::command("cat");
    cat.arg(fifo);
    let reader = Process::spawn("the reader", cat);
    reader.until_says("log lines were lost").await;
    let text = reader.stdout();
    assert_eq!(cluster.terminate("S1").await.code(), Some(0));
    let count = text.split(" log lines were lost").next().and_then(|before| before.split(' ').next_back());
    let count: u64 = count.and_then(|count| count.parse().ok()).unwrap_or_else(|| panic!("{text}"));
    assert!(count >= 3, "{text}");
    assert!(text.contains("WARN quorate:") && text.contains("Broken pipe"), "{text}");
    // The server writes its last log lines before it exits.
    reader.until_says("shutting down").await;
}
