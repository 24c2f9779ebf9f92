//! Conveniences of the command line: names of counters, texts from stdin, and cleaning up after a
//! benchmark.

mod call;
mod completions;
mod events;
mod kv;
mod lists;
mod live;

use std::io::{Seek as _, Write as _};

use quorate_harness::cli::{Run, quorate_command, run_with_stdin};
use quorate_harness::{Cluster, Process, Signal, ensure};
use serde_json::json;

use crate::support::bench::benched;

/// Runs `quorate LINE` against the cluster, with `input` on stdin.
async fn run(cluster: &Cluster, line: &str, input: &[u8]) -> Run {
    let mut stdin = tempfile::tempfile().expect("a file");
    stdin.write_all(input).and_then(|()| stdin.rewind()).expect("a file");
    let mut command = quorate_command();
    command.args(line.split(' ')).stdin(stdin).env_remove("HOME").env_remove("XDG_STATE_HOME");
    command.env("QUORATE_SERVERS", cluster.urls().join(",")).env("QUORATE_TIMEOUT", "30s");
    run_with_stdin(command).await
}

async fn prints(cluster: &Cluster, line: &str) -> String {
    run(cluster, line, b"").await.expect(0).stdout
}

#[tokio::test]
async fn the_name_of_a_counter_may_be_an_operand() {
    let cluster = Cluster::start(1).await;
    for (line, value) in [
        ("add hits 5", "5"),
        ("minus hits -2", "7"),
        ("cas hits 7 --timeout 30s -8", "-8"),
        ("get hits --counter hits", "-8"),
        ("set gone 3", "3"),
        ("delete gone", "0"),
        ("add 1 --counter 404", "1"),
        ("get 404", "1"),
        ("add 2", "2"),
    ] {
        assert_eq!(prints(&cluster, &format!("client {line}")).await.trim(), value, "{line}");
    }
    let console = run(&cluster, "client console --counter 404", b"add hits 1\nget\n").await;
    assert_eq!(console.expect(0).stdout, "-7\n1\n");
    for line in ["add 404 1", "add 1 hits", "add hits", "get hits --counter other", "delete hits 404"] {
        let direct = run(&cluster, &format!("client {line}"), b"").await;
        for failed in [direct, run(&cluster, "client console", line.as_bytes()).await] {
            let error = failed.expect(2).stderr.replace(&format!("`{line}`"), "");
            assert!(error.contains("--counter"), "{line}: {error}");
        }
    }
    assert_eq!(prints(&cluster, "client list").await, "404\t1\ndefault\t2\nhits\t-7\n");
}

#[tokio::test]
async fn a_register_takes_its_text_from_stdin() {
    let cluster = Cluster::start(1).await;
    let stored =
        async || run(&cluster, "client register get --json", b"").await.expect(0).json()["text"].take();
    let largest = "\u{1}".repeat(256 << 10);
    for (line, input, text) in [
        ("cas --absent --stdin", &b"a"[..], "a"),
        ("cas a --stdin", b"\xff\xfeb\0\n\0", "b\n"),
        ("append --stdin", b" c\r\n\n", "b\n c\r\n\n"),
        ("set --stdin", largest.as_bytes(), &largest),
        ("set --stdin", b"", ""),
        ("set -- --stdin", b"unread", "--stdin"),
    ] {
        run(&cluster, &format!("client register {line}"), input).await.expect(0);
        assert_eq!(stored().await, json!(text), "{line}");
    }
    for (line, input, cause) in [
        ("register set --stdin", (largest + "x").as_bytes(), "larger than the limit of 262144 bytes"),
        ("register set --stdin", b"one\ncaf\xe9\n", "line 2 is not valid UTF-8"),
        ("register set --stdin", b"one\0", "binary data"),
        ("register set greeting --stdin", b"x", "--name"),
        ("register set", b"x", "or --stdin"),
        ("register list --limit -1", b"", "cannot be negative"),
        ("loop greeting", b"", "--name NAME selects"),
        ("register get greeting", b"", "--name NAME selects"),
        ("register cas a b --stdin", b"x", "--stdin replaces NEW"),
        ("console", b"register set --stdin\n", "not for the console"),
    ] {
        let failed = run(&cluster, &format!("client {line}"), input).await.expect(2);
        assert!(failed.stderr.contains(cause), "{line}: {failed:?}");
    }
    assert_eq!(stored().await, "--stdin");
}

#[tokio::test]
async fn an_interrupted_bench_removes_only_its_own_data() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    for name in ["bench-50", "bench-7", "bench-press"] {
        prints(&cluster, &format!("client set {name} 0")).await;
    }
    let accounts = async || {
        let page = cluster.http.json(&format!("{url}/v1/chat/accounts")).await.expect("the accounts");
        page["accounts"].as_array().expect("a list").len()
    };
    for load in ["--op add", "--one-client", "--op say"] {
        let line =
            format!("bench --servers {url} --clean --clients 4 --keys 50 --secs 600 --warmup 600 {load}");
        let bench = Process::quorate("bench", &Vec::from_iter(line.split(' ')));
        let has_begun = async || ensure(benched(&cluster.http, &url).await + accounts().await >= 4, load);
        cluster.until("the load has begun", has_begun).await;
        bench.stop(Signal::INT).await.expect(1).complains(&["removed ", "kept 3 others"]);
        let left = prints(&cluster, "client list").await;
        assert_eq!(left, "bench-50\t0\nbench-7\t0\nbench-press\t0\n", "{load}");
        assert_eq!(accounts().await, 0, "{load}");
    }
    let only = run(&cluster, "bench --secs 0 --clean --keys 10", b"").await.expect(0);
    assert!(only.stdout.is_empty() && only.stderr.contains("removed 1 counter;"), "{only:?}");
    assert_eq!(prints(&cluster, "client list").await, "bench-50\t0\nbench-press\t0\n");
    run(&cluster, "bench --clean --op order", b"").await.expect(2);
}
