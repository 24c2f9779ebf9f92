//! Requests that are not HTTP, too large, too slow or too many.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_harness::cli::run;
use quorate_harness::wire::{self, Connection};
use quorate_harness::{Cluster, Server, ensure};
use serde_json::json;
use tokio::task::JoinSet;

use super::{add, check_problem, get};
use crate::support::with_open_files;

#[tokio::test]
async fn requests_that_are_not_http_are_refused() {
    let cluster = Cluster::start(1).await;
    let address = cluster.server("S1").listen.address();
    let header = |name: &str, bytes: usize| {
        let value = "v".repeat(bytes);
        format!("GET /healthz HTTP/1.1\r\nhost: localhost\r\n{name}: {value}\r\n\r\n").into_bytes()
    };
    let headers: String = (0..2_000).map(|n| format!("h{n}: v\r\n")).collect();
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("garbage", (0..=255).cycle().take(10_000).collect()),
        ("zeros", vec![0; 10_000]),
        ("a TLS hello", [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[9; 500]].concat()),
        ("HTTP/2 without its settings", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nGET / HTTP/1.1\r\n\r\n".to_vec()),
        ("a header without an end", header("long", 2 << 20)),
        ("too many headers", format!("GET /healthz HTTP/1.1\r\n{headers}\r\n").into_bytes()),
        ("a header of control characters", b"GET /healthz HTTP/1.1\r\nh: \x01\x02\r\n\r\n".to_vec()),
        ("an unknown version", b"GET /healthz HTTP/9.9\r\nhost: localhost\r\n\r\n".to_vec()),
        ("no version", b"GET /healthz\r\n\r\n".to_vec()),
        ("a length that is not a number", b"POST /v1/counter/add HTTP/1.1\r\ncontent-length: x\r\n\r\n{}".to_vec()),
        ("a negative length", b"POST /v1/counter/add HTTP/1.1\r\ncontent-length: -5\r\n\r\n{}".to_vec()),
        ("two lengths", b"POST /v1/counter/add HTTP/1.1\r\ncontent-length: 2\r\ncontent-length: 3\r\n\r\n{}".to_vec()),
        ("a chunk with an invalid length", b"POST /v1/counter/add HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n{}\r\n".to_vec()),
        ("a chunk of 2^64", b"POST /v1/counter/add HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\nffffffffffffffffff\r\n{}\r\n".to_vec()),
    ];
    for (what, bytes) in cases {
        wire::check_refused(what, &address, &bytes).await;
    }
    cluster.check_serves().await;
}

#[tokio::test]
async fn bodies_that_are_too_large_are_refused() {
    let cluster = Cluster::start(1).await;
    let address = cluster.server("S1").listen.address();
    let large = vec![b' '; (8 << 20) + 1];
    let answer = wire::exchange(&address, &add(&large)).await.expect("an answer to a large body");
    check_problem("a length over 8 MiB", &answer, 413, "too_large");
    // The server refuses the announced length and does not wait for the body.
    let claim = b"POST /v1/counter/add HTTP/1.1\r\nhost: localhost\r\ncontent-length: 99999999999999\r\n\r\n";
    let answer = wire::exchange(&address, claim).await.expect("an answer to the announced length");
    check_problem("an announced length of 100 TB", &answer, 413, "too_large");
    // A chunked body does not announce its length.
    let head = b"POST /v1/counter/add HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
    let chunk = [b"10000\r\n", vec![b' '; 1 << 16].as_slice(), b"\r\n"].concat();
    let request = [head.to_vec(), chunk.repeat(160), b"0\r\n\r\n".to_vec()].concat();
    let answer = wire::exchange(&address, &request).await.expect("an answer to chunks");
    check_problem("10 MiB in chunks", &answer, 413, "too_large");
    cluster.check_serves().await;
}

#[tokio::test]
async fn many_small_bodies_of_unknown_length_can_arrive_at_once() {
    let cluster = Cluster::start(1).await;
    let head = b"POST /v1/counter/add HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n";
    let mut open = Vec::new();
    for _ in 0..50 {
        let mut connection =
            Connection::open(&cluster.server("S1").listen.address()).await.expect("a connection");
        connection.send(head).await.expect("a head");
        open.push(connection);
    }
    cluster.check_serves().await;
    for connection in &mut open {
        connection.send(b"a\r\n{\"amount\":\r\n2\r\n1}\r\n0\r\n\r\n").await.expect("a body");
    }
    for connection in &mut open {
        assert_eq!(connection.answer().await.expect("an answer").status, 200);
    }
}

#[tokio::test]
async fn an_idle_connection_keeps_no_buffer_as_large_as_its_last_body() {
    let cluster = Cluster::start(1).await;
    cluster.check_serves().await;
    let server = cluster.server("S1");
    let head = "POST /v1/counter/add HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1000000\r\n\r\n";
    let request = head.to_owned() + &"x".repeat(1_000_000);
    let before = wire::memory(server.pid()).now;
    let mut open = Vec::new();
    for _ in 0..300 {
        let mut connection = Connection::open(&server.listen.address()).await.expect("a connection");
        connection.send(request.as_bytes()).await.expect("a request");
        assert_eq!(connection.answer().await.expect("an answer").status, 400);
        open.push(connection);
    }
    let each = wire::memory(server.pid()).now.saturating_sub(before) / open.len() as u64;
    assert!(each < 150 << 10, "a connection takes {each} bytes");
}

/// The last byte of many large bodies is missing. The server waits for a limited number of them
/// only, so its memory does not grow.
#[tokio::test]
async fn bodies_that_never_end_do_not_fill_the_memory() {
    let cluster = Cluster::start(1).await;
    cluster.check_serves().await;
    let address = cluster.server("S1").listen.address();
    let before = wire::memory(cluster.server("S1").pid());
    let length = 6 << 20;
    let head = format!(
        "POST /v1/counter/add HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
    );
    let mut clients = JoinSet::new();
    for _ in 0..200 {
        let (address, head) = (address.clone(), head.clone());
        clients.spawn(async move {
            let mut connection = Connection::open(&address).await?;
            connection.send(head.as_bytes()).await?;
            let _ = connection.send(&vec![b' '; length - 1]).await;
            connection.answer().await
        });
    }
    // The server still serves other clients.
    cluster.check_serves().await;
    let (mut late, mut busy) = (0, 0);
    while let Some(answer) = clients.join_next().await {
        match answer.expect("a client") {
            Ok(answer) if answer.status == 408 => {
                check_problem("half a body", &answer, 408, "bad_request");
                late += 1;
            }
            Ok(answer) => {
                check_problem("more bodies than the server takes", &answer, 429, "overloaded");
                busy += 1;
            }
            // If the client still sends after the response, the connection may break before it has
            // read the response.
            Err(_) => busy += 1,
        }
    }
    assert!(late > 0 && busy > 0, "{late} bodies timed out, {busy} were refused");
    let peak = wire::memory(cluster.server("S1").pid()).peak - before.now;
    assert!(peak < 500 << 20, "the server grew by {} MiB", peak >> 20);
    cluster.check_serves().await;
}

/// Connections that send nothing, or only a part of a request. They must neither block other
/// clients nor the server's shutdown.
#[tokio::test]
#[ignore = "needs 7,000 open files"]
async fn idle_connections_block_neither_clients_nor_the_shutdown() {
    wire::need_open_files(7_000);
    // With this limit, the server accepts about 4,000 connections on any machine.
    let cluster = with_open_files(1, 6_000).await;
    cluster.check_serves().await;
    let server = cluster.server("S1");
    let before = wire::memory(server.pid());
    let parts: [&[u8]; 6] = [
        b"",
        b"GET /healthz HT",
        b"POST /v1/counter/add HTTP/1.1\r\n",
        b"GET /healthz HTTP/1.1\r\nhost:",
        b"PRI * HT",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ];
    let mut open = Vec::new();
    for n in 0..6_000 {
        let mut connection = Connection::open(&server.listen.address()).await.expect("a connection");
        connection.send(parts[n % parts.len()]).await.expect("sent");
        open.push(connection);
        // Let the server catch up. If its queue of new connections overflows, TCP pauses a second.
        if n % 100 == 0 {
            let _ = wire::exchange(&server.listen.address(), &get("/healthz")).await;
        }
    }
    cluster.check_serves().await;
    // The server closed idle connections to make room for new ones. Otherwise it would have refused
    // thousands.
    let metrics = cluster.http.ok(&format!("{}/metrics", server.url())).await.expect("metrics");
    let count = |name: &str| -> usize {
        let count = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        count.and_then(|count| count.parse().ok()).expect("a number of connections")
    };
    let (kept, refused) =
        (count("quorate_http_connections"), count("quorate_http_connections_refused_total"));
    assert!(kept < 5_000, "the server kept {kept} connections, so the test has not reached its limit");
    assert!(refused < 100, "{refused} connections were refused");
    let grown = wire::memory(server.pid()).now.saturating_sub(before.now);
    assert!(grown < 130 << 20, "{kept} of {} connections took {} MiB", open.len(), grown >> 20);
    // If the connections blocked the shutdown, the server would be stopped by force and exit with
    // 1.
    assert_eq!(cluster.terminate("S1").await.code(), Some(0));
}

/// A client sends requests but reads no responses. The server must close the connection after a
/// while, to free the memory of the responses.
#[tokio::test]
async fn a_client_that_reads_no_responses_is_disconnected() {
    let cluster = Cluster::start(1).await;
    let url = format!("{}/v1/register/set", cluster.url("S1"));
    for name in 0..8 {
        let text = json!({"name": format!("r{name}"), "text": "x".repeat(250_000)});
        cluster.http.post(&url, &text).await.expect("a reply");
    }
    let mut client = Connection::open(&cluster.server("S1").listen.address()).await.expect("a connection");
    for _ in 0..64 {
        client.send(b"GET /v1/register/list HTTP/1.1\r\nhost: localhost\r\n\r\n").await.expect("sent");
    }
    // The test reads nothing, so it only notices the closed connection when it can no longer send.
    let is_closed = async || ensure(client.send(b"\r\n").await.is_err(), "it is open");
    cluster.until("the server closes the connection", is_closed).await;
    cluster.check_serves().await;
}

/// Opens idle connections to both ports of a server, `count` to each.
async fn occupy(server: &Server, count: usize) -> Vec<Connection> {
    let mut open = Vec::new();
    for port in [&server.listen, &server.peer].repeat(count) {
        open.push(Connection::open(&port.address()).await.expect("a connection"));
    }
    open
}

/// With a low limit on open files, a server accepts fewer connections, so that it can still open
/// the files that it needs.
#[tokio::test]
async fn a_server_works_with_a_low_limit_on_open_files() {
    wire::need_open_files(1_024);
    let cluster = with_open_files(1, 400).await;
    let open = occupy(cluster.server("S1"), 400).await;
    cluster.check_serves().await;
    // Writing a snapshot opens files.
    let snapshot = cluster.http.post(&format!("{}/v1/cluster/snapshot", cluster.url("S1")), &json!({})).await;
    assert_eq!(snapshot.expect("an answer").status, 200);
    drop(open);
    cluster.check_serves().await;
}

/// If the limit is too low, the server does not start, and the error explains how to raise it.
#[tokio::test]
async fn a_limit_on_open_files_that_is_too_low_is_an_error() {
    let mut cluster = Cluster::start(1).await;
    assert_eq!(cluster.terminate("S1").await.code(), Some(0));
    cluster.server_mut("S1").limit_files(64);
    cluster.start_server("S1");
    assert_eq!(cluster.ended("S1").await.code(), Some(1));
    let dir = cluster.server("S1").data.with_file_name("S9");
    let addresses = ["--listen", "127.0.0.1:1", "--peer-listen", "127.0.0.1:2"];
    let mut init = cluster.server("S1").command(&["cluster", "init"]);
    init.args(["--name", "S9", "--data"]).arg(&dir).args(addresses);
    let init = run(init).await.expect(1);
    for text in [cluster.server("S1").log(), init.stderr] {
        for part in ["may open 64 files", "needs at least 150", "`ulimit -n 1024`", "LimitNOFILE=1024"] {
            assert!(text.contains(part), "no {part:?} in {text}");
        }
    }
    assert!(!dir.exists());
    // The minimum that the error names is enough.
    cluster.server_mut("S1").limit_files(150);
    cluster.restart("S1").await;
    cluster.check_serves().await;
}

/// Repeatedly connects to a server that is out of connections, and counts the refusals.
async fn flood(address: String, refused: Arc<AtomicUsize>) {
    loop {
        // Whatever the result, the next request follows.
        if let Ok(answer) = wire::exchange(&address, &get("/v1/counter/get")).await
            && answer.status == 503
        {
            assert!(answer.header("quorate-cluster").is_some(), "{answer:?}");
            refused.fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Two servers have a low limit on open files. Clients with endless requests occupy all their
/// connections, and further clients are refused continuously. The third server must still catch up,
/// each server logs one line per period, and clients are served afterwards.
#[tokio::test]
async fn refused_clients_do_not_keep_a_peer_from_catching_up() {
    let cluster = with_open_files(3, 150).await;
    let late = cluster.backup().await;
    cluster.kill9(&late);
    // The entries that the stopped server will miss.
    let primary = cluster.primary().await;
    for _ in 0..50 {
        cluster.until_writable(&primary).await;
    }
    let begun = Instant::now();
    let mut clients = JoinSet::new();
    let mut refused = Vec::new();
    for name in cluster.running() {
        let address = cluster.server(&name).listen.address();
        for _ in 0..20 {
            let address = address.clone();
            clients.spawn(async move {
                // An urgent request, which may also use the reserved connections.
                let head =
                    b"POST /v1/cluster/settings HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\n{";
                loop {
                    if let Ok(mut client) = Connection::open(&address).await
                        && client.send(head).await.is_ok()
                    {
                        let _ = client.answer().await;
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            });
        }
        let count = Arc::new(AtomicUsize::new(0));
        (0..40).for_each(|_| drop(clients.spawn(flood(address.clone(), Arc::clone(&count)))));
        refused.push((name, count));
    }
    let are_many = || refused.iter().all(|(_, count)| count.load(Ordering::Relaxed) >= 100);
    cluster.until("each server has refused 100 connections", async || ensure(are_many(), &refused)).await;
    cluster.restart(&late).await;
    clients.shutdown().await;
    let periods = begun.elapsed().as_secs() as usize / 30 + 1;
    cluster.check_serves().await;
    for (name, _) in refused {
        cluster.until_logged(&name, "connection limit reached").await;
        let log = cluster.server(&name).log();
        for (what, least) in [("connection limit reached", 1), ("accept failed", 0)] {
            let lines = log.lines().filter(|line| line.contains(what)).count();
            assert!((least..=periods).contains(&lines), "{lines} lines in {periods} periods: {log}");
        }
        assert!(log.contains("open_files_limit=150"), "{log}");
    }
    cluster.equal_hashes().await;
}

/// Idle connections occupy a server with a low limit on open files. They must not keep a peer from
/// catching up. The server logs the low limit.
#[tokio::test]
async fn idle_connections_do_not_keep_a_peer_from_catching_up() {
    let cluster = with_open_files(3, 150).await;
    let late = cluster.backup().await;
    cluster.kill9(&late);
    let mut open = Vec::new();
    for name in cluster.running() {
        let line = cluster.until_logged(&name, "this process may open 150 files").await;
        assert!(line.contains("ulimit -n"), "{line}");
        open.extend(occupy(cluster.server(&name), 30).await);
    }
    cluster.restart(&late).await;
    cluster.wait_all_ready().await;
    drop(open);
    cluster.equal_hashes().await;
}
