//! Idle connections and endless requests. They must not lock out other clients.

use std::fs;

use quorate_harness::wire::{self, Connection};
use quorate_harness::{Cluster, Setup, until};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::json;

use super::Roles;
use crate::support::with_open_files;

/// More connections than any port of a detector accepts.
const MANY: usize = 400;

async fn open_idle(address: &str, count: usize) -> Vec<Connection> {
    let mut open = Vec::new();
    for _ in 0..count {
        open.push(Connection::open(address).await.expect("a connection"));
    }
    open
}

#[tokio::test]
#[ignore = "needs 3,000 open files"]
async fn idle_connections_lock_no_client_out() {
    wire::need_open_files(3_000);
    let roles = Roles::start(&[]).await;
    let mut open = Vec::new();
    for (_, address) in roles.http_ports() {
        open.extend(open_idle(&address, MANY).await);
    }
    let text = roles.text.address();
    let mut first = Connection::open(&text).await.expect("a connection");
    open.extend(open_idle(&text, MANY).await);
    // The server closes the oldest connection to make room, and sends the reason first.
    let reason = first.read_until("refused>\n").await.expect("the reason");
    assert!(reason.contains("another client needs its place"), "{reason}");
    let mut nc = Connection::open(&text).await.expect("a connection");
    nc.send(b"<C1, S1, 1, add 5, request>\n").await.expect("sent");
    assert_eq!(nc.read_until("\n").await.expect("an answer"), "<C1, S1, 1, 5, reply>\n");
    for (role, address) in roles.http_ports() {
        let answer = roles.watched.http.ok(&format!("http://{address}/healthz")).await;
        assert_eq!(answer, Ok("ok\n".to_owned()), "{role}");
    }
    // The detectors still work: a killed server is noticed and launched again.
    roles.watched.kill_and_await_relaunch(0).await;

    // Clients that watch the view, and so never release their connections.
    let gfd = roles.address("GFD");
    let (mut watching, mut refused) = (Vec::new(), 0);
    for _ in 0..100 {
        let mut watcher = Connection::open(&gfd).await.expect("a connection");
        watcher.send(b"GET /v1/view/watch HTTP/1.1\r\nhost: localhost\r\n\r\n").await.expect("sent");
        let head = watcher.head().await.expect("an answer");
        match &head[..12] {
            "HTTP/1.1 200" => watching.push(watcher),
            "HTTP/1.1 429" => refused += 1,
            _ => panic!("{head}"),
        }
    }
    assert_eq!((watching.len(), refused), (64, 36));
    // A new manager and a new LFD must still get a connection.
    roles.watched.rm.kill9();
    roles.watched.rm.start();
    roles.watched.until_manager(|manager| manager["view"]["S1"] == "alive").await;
    let report = json!({"lfd": "LFD9", "lfd_url": "http://127.0.0.1:1", "order": [1, 1], "name": "S9",
                        "url": "http://127.0.0.1:1", "state": "alive", "incarnation": 1, "held": false});
    let url = format!("{}/v1/report", roles.watched.gfd.url());
    assert_eq!(roles.watched.http.post(&url, &report).await.expect("an answer").status, 204);
}

/// Incomplete requests occupy all normal connections. The server refuses the next client at once,
/// but still answers health and status requests, because its detector needs them.
#[tokio::test]
async fn a_server_out_of_connections_refuses_clients_but_answers_its_detector() {
    let cluster = with_open_files(1, 400).await;
    let address = cluster.server("S1").listen.address();
    let mut slow = Vec::new();
    // Until the server has read its request, a connection is idle, and is closed for the next one. The
    // answer `100 Continue` shows that it has.
    let mut fill = async || loop {
        let mut client = Connection::open(&address).await.expect("a connection");
        let head = "POST /v1/counter/add HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\
                    expect: 100-continue\r\n\r\n";
        client.send(head.as_bytes()).await.expect("sent");
        if !client.head().await.expect("an answer").starts_with("HTTP/1.1 100") {
            break;
        }
        slow.push(client);
    };
    // Each request needs a new connection, because the server still serves existing ones.
    let get = async |path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        wire::exchange(&address, request.as_bytes()).await.map_err(|e| e.to_string())
    };
    let refused = until("a client is refused", async || {
        // On a busy machine, the first requests may have timed out.
        fill().await;
        let answer = get("/v1/counter/get").await?;
        if answer.status == 503 { Ok(answer) } else { Err(format!("{answer:?}")) }
    });
    let refused = refused.await;
    assert_eq!(refused.json()["code"], "overloaded", "{refused:?}");
    assert_eq!(refused.header("retry-after"), Some("1"), "{refused:?}");
    for path in ["/healthz", "/readyz", "/v1/status", "/v1/cluster", "/metrics"] {
        let answer = get(path).await.expect("an answer");
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
    }
    drop(slow);
    let url = format!("{}/v1/counter/get", cluster.url("S1"));
    until("the server accepts clients again", async || cluster.http.ok(&url).await).await;
}

/// A failed accept is retried, but logged only once.
#[tokio::test]
async fn a_repeated_failure_is_logged_once() {
    let cluster = Cluster::with(Setup::bare(1).flags(&["--text-listen", "127.0.0.1:0"])).await;
    let server = cluster.server("S1");
    let pid = Pid::from_raw(server.pid() as i32).expect("a pid");
    let limit = |limit: Rlimit| prlimit(Some(pid), Resource::Nofile, limit).expect("the server's limit");
    let now = rustix::process::getrlimit(Resource::Nofile);
    // The limit leaves no room for another file.
    let files = fs::read_dir(format!("/proc/{}/fd", server.pid())).expect("its files").count() as u64;
    let before = limit(Rlimit { current: Some(files.saturating_sub(8)), maximum: now.maximum });
    let _open = open_idle(&server.listen.address(), 5).await;
    let _peers = open_idle(&server.peer.address(), 5).await;
    // Each listener retries 20 times per second.
    let line = |what: &'static str| server.log().lines().filter(|line| line.contains(what)).count();
    let http = r#"port="http" made_room"#;
    server.until_says(http).await;
    server.until_says(r#"port="peer" made_room"#).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert_eq!(line(http), 1, "{}", server.log());
    assert_eq!(line(r#"port="peer" made_room"#), 1, "{}", server.log());
    limit(before);
    server.until_says("accepting connections again").await;
    cluster.wait_ready("S1").await;
}
