//! `cluster status --watch` and `cluster log --follow`.

use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_harness::cli::{self, quorate};
use quorate_harness::{Cluster, Process, Signal, program};
use quorate_stub::{Act, Seen, Stub, nobody, problem, usual};
use serde_json::{Value, json};

use super::prints;
use crate::support::screen::Screen;

fn start(line: &str, servers: &str) -> Process {
    Process::quorate("quorate", &Vec::from_iter(line.split(' ').chain(["--servers", servers])))
}

fn objects(stdout: &str) -> Vec<Value> {
    stdout.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
}

fn revisions(stdout: &str) -> Vec<u64> {
    objects(stdout).iter().map(|delta| delta["revision"].as_u64().expect("a revision")).collect()
}

#[tokio::test]
async fn both_continue_through_a_failover_and_an_outage() {
    let cluster = Cluster::for_failover().await;
    let servers = cluster.urls().join(",");
    let follow = start("cluster log --follow --from 1 --json --timeout 2s", &servers);
    let watch = start("cluster status --watch --json --timeout 2s", &servers);
    prints(&cluster, "client add before 1").await;
    follow.until_says("before").await;
    watch.until_says("cluster_id").await;

    cluster.kill9(&cluster.primary().await);
    prints(&cluster, "client add between 1").await;
    follow.until_says("between").await;
    watch.until_says(r#""state":"away""#).await;

    cluster.kill9_all();
    for running in [&follow, &watch] {
        running.until_says("waiting for the cluster").await;
    }
    cluster.names().iter().for_each(|name| cluster.start_server(name));
    prints(&cluster, "client add afterwards 1").await;
    follow.until_says("afterwards").await;
    watch.until_says("the cluster answers again").await;

    let printed = revisions(&follow.stop(Signal::INT).await.expect(0).stdout);
    assert!(printed.iter().copied().eq(1..=printed.len() as u64), "{printed:?}");
    assert!(objects(&watch.stop(Signal::INT).await.expect(0).stdout).len() >= 2);
}

#[tokio::test]
async fn the_status_fits_a_terminal_and_both_end_with_their_reader() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let screen = Screen::start(&["cluster", "status", "--watch", "--servers", &url]);
    screen.until_shows("\x1b[J").await;
    let shown = screen.shown();
    let frame = shown.split("\x1b[J").next().expect("a frame").replace("\x1b[2K", "");
    assert!(frame.contains(&url) && frame.lines().all(|line| line.chars().count() <= 100), "{frame}");
    let piped = prints(&cluster, "cluster status").await;
    assert!(piped.lines().any(|line| line.contains("checkpoint") && line.contains("peer")), "{piped}");

    // The cluster is idle, so `--follow` has nothing more to write.
    for (line, first) in [("log --follow", "revision  time"), ("status --watch", " UTC")] {
        let script = format!("set -o pipefail; \"$0\" cluster {line} --servers {url} | head -n 1");
        let mut command = cli::command("bash");
        command.args(["-c", &script]).arg(program());
        let run = cli::run(command).await.expect(0);
        assert!(run.stdout.contains(first), "{run:?}");
    }
}

/// Answers as a server that keeps the revisions from `oldest` to `newest`.
fn keeping(seen: &Seen, oldest: u64, newest: u64) -> Act {
    match seen.path.as_str() {
        "/v1/status" => Act::Reply(200, json!({"revision": newest})),
        "/v1/log" => {
            let from = seen.query.split(['=', '&']).nth(1).and_then(|from| from.parse().ok());
            let deltas = (oldest.max(from.expect("a revision"))..=newest).map(|at| json!({"revision": at}));
            Act::Reply(200, json!({"deltas": Vec::from_iter(deltas), "oldest": oldest}))
        }
        _ => usual(seen),
    }
}

#[tokio::test]
async fn the_log_fails_if_the_server_has_deleted_the_first_revision() {
    let server = Stub::start(|seen| keeping(seen, 9, 10)).await;
    start("cluster log --from 5", &server.url()).finish().await.fails(1, "--from 9");
    start("cluster log --from 0", &server.url()).finish().await.expect(0).says("10");
}

#[tokio::test]
async fn follow_repeats_nothing_after_a_lagging_server_and_fails_at_a_gap() {
    let pages = AtomicUsize::new(0);
    let server = Stub::start(move |seen| {
        match pages.fetch_add(usize::from(seen.path == "/v1/log"), Ordering::SeqCst) {
            0 => keeping(seen, 1, 5),
            1 => keeping(seen, 1, 2),
            2 => keeping(seen, 1, 6),
            _ => keeping(seen, 9, 10),
        }
    })
    .await;
    let follow = start("cluster log --follow --limit 2 --json --timeout 30s", &server.url());
    let run = follow.finish().await.expect(1);
    assert_eq!(revisions(&run.stdout), [4, 5, 6]);
    assert!(run.stderr.contains("--from 9"), "{run:?}");
}

#[tokio::test]
async fn follow_leaves_a_server_that_is_cut_off() {
    let majority = Stub::start(|seen| keeping(seen, 1, 3)).await;
    let status = json!({"servers": [{"name": "S2", "url": majority.url(), "state": "away", "ready": false}]});
    let alone = Stub::start(move |seen| match seen.path.as_str() {
        "/v1/cluster" => Act::Reply(200, status.clone()),
        _ => keeping(seen, 1, 1),
    })
    .await;
    let follow = start("cluster log --follow --json --timeout 30s", &alone.url());
    follow.until_says(":3}").await;
    assert_eq!(revisions(&follow.stop(Signal::INT).await.expect(0).stdout), [1, 2, 3]);
}

#[tokio::test]
async fn both_fail_if_waiting_cannot_help() {
    let refusing = Stub::start(|_| problem(403, "forbidden", "not_applied")).await;
    for [command, flag] in [["log", "--follow"], ["status", "--watch"]] {
        quorate(["cluster", command, flag, "--servers", &nobody(), "--timeout", "100ms"]).await.expect(1);
        quorate(["cluster", command, flag, "--servers", &refusing.url()]).await.fails(1, "forbidden");
    }
}
