//! Lists that are longer than a server's page.

use std::fmt::Write as _;

use quorate_client::BatchCommand;
use quorate_harness::Cluster;
use serde_json::{Value, json};

use super::{prints, run};

const ROWS: usize = 1_500;

/// Applies a command `ROWS` times. `fields` gets the number of each.
async fn repeat(cluster: &Cluster, service: &str, command: &str, fields: impl Fn(usize) -> Value) {
    let client = cluster.client().build().expect("a client");
    let commands = Vec::from_iter((0..ROWS).map(|n| BatchCommand::new(service, command, fields(n))));
    for batch in commands.chunks(500) {
        let results = client.batch(batch).await.expect("a batch").data;
        assert!(results.iter().all(Result::is_ok), "{:?}", results[0]);
    }
}

/// Checks a list as text and as JSON, with and without a limit. The text has `header` lines before the rows.
async fn is_whole(cluster: &Cluster, line: &str, field: &str, header: usize) {
    for (flag, rows) in [("", ROWS), (" --limit 1200", 1_200), (" --limit 2000", ROWS)] {
        let text = prints(cluster, &format!("{line}{flag}")).await;
        assert_eq!(text.lines().count(), header + rows, "{line}{flag}");
        let list = run(cluster, &format!("{line}{flag} --json"), b"").await.expect(0).json();
        assert_eq!(list[field].as_array().map(Vec::len), Some(rows), "{line}{flag}");
        assert_eq!(list["next"].is_null(), rows == ROWS, "{line}{flag}");
    }
}

#[tokio::test]
async fn a_list_has_all_rows_unless_it_has_a_limit() {
    let cluster = Cluster::start(1).await;
    repeat(&cluster, "counter", "set", |n| json!({"name": format!("c/{n}"), "value": n})).await;
    is_whole(&cluster, "client list", "counters", 0).await;
    is_whole(&cluster, "client list --position", "counters", 1).await;
    repeat(&cluster, "register", "set", |n| json!({"name": format!("r/{n}"), "text": "x"})).await;
    is_whole(&cluster, "client register list", "registers", 0).await;
    repeat(&cluster, "jobs", "submit", |_| json!({"payload": "x"})).await;
    is_whole(&cluster, "jobs list", "jobs", 1).await;
    let order = json!({"stock": "GameStart", "side": "sell", "quantity": 1, "client": "ada"});
    repeat(&cluster, "exchange", "order", |_| order.clone()).await;
    is_whole(&cluster, "exchange orders", "orders", 1).await;

    repeat(&cluster, "locks", "create_lease", |_| json!({"ttl_ms": 3_600_000})).await;
    is_whole(&cluster, "lease list", "leases", 1).await;
    let leases = run(&cluster, "lease list --json", b"").await.expect(0).json();
    let acquire = |n: usize| json!({"name": format!("l/{n}"), "lease": leases["leases"][n]["lease"]});
    repeat(&cluster, "locks", "acquire", acquire).await;
    is_whole(&cluster, "lock list", "locks", 1).await;
}

#[tokio::test]
async fn a_job_is_listed_behind_many_of_another_queue() {
    let cluster = Cluster::start(1).await;
    run(&cluster, "jobs submit --queue many --lines", "x\n".repeat(10_500).as_bytes()).await.expect(0);
    let id = prints(&cluster, "jobs submit --queue few x").await;
    for line in ["jobs list --queue few", "jobs list --queue few --limit 1"] {
        let table = prints(&cluster, line).await;
        let first_cells = Vec::from_iter(table.lines().filter_map(|row| row.split(' ').next()));
        assert_eq!(first_cells, ["job", id.trim()], "{table}");
    }
}

#[tokio::test]
async fn binary_registers_of_all_pages_are_listed() {
    let cluster = Cluster::start(1).await;
    let mut keys = String::new();
    for n in 0..ROWS {
        let value = if n % 3 == 0 { json!({"base64": "/w=="}) } else { json!("text") };
        writeln!(keys, "{}", json!({"register": format!("{n:04}"), "value": value})).unwrap();
    }
    run(&cluster, "import -", keys.as_bytes()).await.expect(0);
    assert_eq!(prints(&cluster, "client register list").await.lines().count(), ROWS);
    let list = run(&cluster, "client register list --json", b"").await.expect(0).json();
    let counts = ["registers", "binary"].map(|field| list[field].as_array().map(Vec::len));
    assert_eq!(counts, [Some(1_000), Some(500)]);
}

#[tokio::test]
async fn the_sessions_and_the_log_from_a_revision_are_whole() {
    let cluster = Cluster::start(1).await;
    for _ in 0..150 {
        cluster.http.session(&cluster.url("S1"), 3_600_000).await;
    }
    assert_eq!(prints(&cluster, "cluster sessions list").await.lines().count(), 151);
    assert_eq!(prints(&cluster, "cluster sessions list --limit 120").await.lines().count(), 121);

    repeat(&cluster, "counter", "set", |n| json!({"name": "logged", "value": n})).await;
    assert_eq!(prints(&cluster, "cluster log --from 1").await.matches("logged").count(), ROWS);
    let log = run(&cluster, "cluster log --from 1 --json", b"").await.expect(0).json();
    assert!(log["deltas"].as_array().is_some_and(|deltas| deltas.len() > ROWS));
}

#[tokio::test]
async fn a_line_break_in_a_value_does_not_begin_another_row() {
    let cluster = Cluster::start(1).await;
    run(&cluster, "kv set a -", b"x\r\nadmin\tyes").await.expect(0);
    for line in ["kv list --values", "client register list"] {
        assert_eq!(prints(&cluster, line).await, "a\tx\\r\\nadmin\tyes\n", "{line}");
    }
}
