//! All combinations of the headers `Host`, `Origin` and `Sec-Fetch-Site` on each HTTP port, sent
//! over plain sockets.

use quorate_harness::PATIENCE;
use quorate_harness::wire::{self, Answer, Connection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Roles;

/// A request to each port that would have an effect.
fn paths(role: &str) -> (&'static str, &'static str) {
    match role {
        "server" => ("POST /v1/counter/add", r#"{"name":"web","amount":1}"#),
        "LFD" => ("POST /v1/hold", "{}"),
        "GFD" => (
            "POST /v1/report",
            r#"{"lfd":"X","lfd_url":"http://127.0.0.1:1","order":[1,1],"name":"SX","url":"http://127.0.0.1:1","state":"alive","incarnation":1,"held":false}"#,
        ),
        "front" => ("POST /orders", r#"{"stock":"GameStart","side":"buy","quantity":1}"#),
        _ => ("GET /v1/rm", ""),
    }
}

fn request(first: &str, version: &str, headers: &str, body: &str) -> Vec<u8> {
    format!(
        "{first} HTTP/{version}\r\n{headers}content-type: application/json\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

async fn ask(address: &str, bytes: &[u8]) -> Answer {
    wire::exchange(address, bytes).await.unwrap_or_else(|e| panic!("{address} does not answer: {e}"))
}

fn check_problem(what: &str, answer: &Answer, status: u16, code: &str) {
    assert_eq!(answer.status, status, "{what}: {answer:?}");
    assert_eq!(answer.header("content-type"), Some("application/problem+json"), "{what}: {answer:?}");
    assert!(answer.header("quorate-cluster").is_some_and(|id| id.len() == 32), "{what}: {answer:?}");
    let problem = answer.json();
    assert_eq!(problem["code"], code, "{what}: {problem}");
    assert_eq!(problem["outcome"], "not_applied", "{what}: {problem}");
    assert!(problem["detail"].as_str().is_some_and(|detail| detail.len() > 40), "{what}: {problem}");
}

#[tokio::test]
async fn every_port_checks_the_host_and_the_origin() {
    let flags = ["--allow-origin", "http://app.example:3000", "--allow-host", "named.example,other.example"];
    let roles = Roles::start(&flags).await;
    for (role, address) in roles.http_ports() {
        let (change, body) = paths(role);
        let host = format!("host: {address}\r\n");
        let own = format!("origin: http://{address}\r\n");
        let port = address.rsplit(':').next().unwrap();
        let (evil, same) = (format!("evil.example:{port}"), "sec-fetch-site: same-origin\r\n");
        let mut refused: Vec<(String, u16, &str)> = vec![
            (format!("{host}origin: http://evil.example\r\n"), 403, "foreign_origin"),
            (format!("{host}origin: null\r\n"), 403, "foreign_origin"),
            (format!("{host}origin: http://127.0.0.1:1\r\n"), 403, "foreign_origin"),
            (format!("{host}origin: https://{address}\r\n"), 403, "foreign_origin"),
            (format!("{host}origin: http://127.0.0.2:{port}\r\n"), 403, "foreign_origin"),
            (format!("{host}origin: http://app.example\r\n"), 403, "foreign_origin"),
            (format!("{host}{own}origin: http://evil.example\r\n"), 403, "foreign_origin"),
            (format!("{host}sec-fetch-site: cross-site\r\n"), 403, "foreign_origin"),
            (format!("{host}sec-fetch-site: same-site\r\n"), 403, "foreign_origin"),
            (format!("{host}sec-fetch-site: x\r\n"), 403, "foreign_origin"),
            (format!("{host}{own}sec-fetch-site: cross-site\r\n"), 403, "foreign_origin"),
            (format!("{host}sec-fetch-site: none\r\nsec-fetch-site: cross-site\r\n"), 403, "foreign_origin"),
            (format!("{host}{same}origin: http://evil.example\r\n"), 403, "foreign_origin"),
            ("host: evil.example\r\n".to_owned(), 421, "wrong_host"),
            (format!("host: {evil}\r\norigin: http://{evil}\r\n"), 421, "wrong_host"),
            (format!("host: {evil}\r\n{same}"), 421, "wrong_host"),
            ("host: 127.0.0.1.evil.example\r\n".to_owned(), 421, "wrong_host"),
            (String::new(), 400, "bad_request"),
            ("host: \r\n".to_owned(), 400, "bad_request"),
            (format!("{host}{host}"), 400, "bad_request"),
            (format!("{host}host: evil.example\r\n"), 400, "bad_request"),
            (format!("host: user@{address}\r\n"), 400, "bad_request"),
            (format!("{host}content-encoding: gzip\r\n"), 415, "bad_request"),
        ];
        // On a server, this is the origin of the dashboard.
        if role != "server" {
            refused.push((format!("{host}origin: http://localhost:{port}\r\n"), 403, "foreign_origin"));
        }
        for (headers, status, code) in refused {
            let what = format!("{role}: {change} with {headers:?}");
            check_problem(&what, &ask(&address, &request(change, "1.1", &headers, body)).await, status, code);
            let what = format!("{role}: GET /healthz with {headers:?}");
            let answer = ask(&address, &request("GET /healthz", "1.1", &headers, "")).await;
            check_problem(&what, &answer, status, code);
        }
        let absolute = format!("GET http://evil.example:{port}/healthz");
        check_problem(role, &ask(&address, &request(&absolute, "1.1", &host, "")).await, 421, "wrong_host");

        let accepted: Vec<(&str, String)> = vec![
            ("1.1", host.clone()),
            ("1.1", format!("host: localhost:{port}\r\n")),
            ("1.1", format!("host: [::1]:{port}\r\n")),
            ("1.1", "host: NAMED.example\r\n".to_owned()),
            ("1.1", format!("host: other.example:{port}\r\norigin: http://other.example:{port}\r\n")),
            ("1.1", format!("{host}{own}")),
            ("1.1", format!("{host}{own}sec-fetch-site: same-origin\r\n")),
            ("1.1", format!("{host}sec-fetch-site: none\r\n")),
            ("1.1", format!("{host}content-encoding: identity\r\n")),
            ("1.0", String::new()),
        ];
        for (version, headers) in accepted {
            let answer = ask(&address, &request("GET /healthz", version, &headers, "")).await;
            assert_eq!(answer.status, 200, "{role}: GET /healthz {version} with {headers:?}: {answer:?}");
            assert_eq!(answer.header("access-control-allow-origin"), None, "{role}");
        }

        // A page of an allowed origin may send requests and read the responses, even errors.
        let page = format!("{host}origin: http://app.example:3000\r\nsec-fetch-site: cross-site\r\n");
        for (path, status) in [("GET /healthz", 200), ("GET /nothing", 404)] {
            let answer = ask(&address, &request(path, "1.1", &page, "")).await;
            assert_eq!(answer.status, status, "{role}: {answer:?}");
            let shared = answer.header("access-control-allow-origin");
            assert_eq!(shared, Some("http://app.example:3000"), "{role}: {path}");
        }
        let preflight = format!(
            "{page}access-control-request-method: POST\r\naccess-control-request-headers: content-type,quorate-session\r\n"
        );
        let answer = ask(&address, &request("OPTIONS /v1/counter/add", "1.1", &preflight, "")).await;
        assert_eq!(answer.status, 204, "{role}: {answer:?}");
        assert_eq!(answer.header("access-control-allow-headers"), Some("content-type,quorate-session"));
        let foreign = preflight.replace("app.example", "evil.example");
        let answer = ask(&address, &request("OPTIONS /v1/counter/add", "1.1", &foreign, "")).await;
        check_problem(role, &answer, 403, "foreign_origin");
        assert_eq!(answer.header("access-control-allow-origin"), None, "{role}");

        // Requests that hyper refuses by itself.
        let long = format!("GET /{} HTTP/1.1\r\n{host}\r\n", "x".repeat(70_000));
        let many: String = (0..200).map(|n| format!("h{n}: v\r\n")).collect();
        let endless = format!("GET /healthz HTTP/1.1\r\n{host}h: {}", "v".repeat(600_000));
        let large = format!("GET /healthz HTTP/1.1\r\n{host}h: {}\r\n\r\n", "v".repeat(200_000));
        for (what, bytes, status) in [
            ("not HTTP", b"\x16\x03\x01\x02\x00\x01\x00\r\n\r\n".to_vec(), 400),
            ("a bad header", format!("GET /healthz HTTP/1.1\r\n{host}a b: c\r\n\r\n").into_bytes(), 400),
            ("a long path", long.into_bytes(), 414),
            ("many headers", format!("GET /healthz HTTP/1.1\r\n{host}{many}\r\n").into_bytes(), 431),
            ("a head above the limit", large.into_bytes(), 431),
            ("a long header", endless.into_bytes(), 431),
        ] {
            check_problem(&format!("{role}: {what}"), &ask(&address, &bytes).await, status, "bad_request");
        }
    }
    roles.check_unchanged().await;
    // A request as sent by `curl -d`, with the content type of a form.
    let curl = format!("host: {}\r\nuser-agent: curl/8\r\naccept: */*\r\n", roles.address("server"));
    let form = request("POST /v1/counter/add", "1.1", &curl, r#"{"name":"web","amount":1}"#);
    let form =
        String::from_utf8(form).unwrap().replace("application/json", "application/x-www-form-urlencoded");
    assert_eq!(ask(&roles.address("server"), form.as_bytes()).await.status, 200);
    assert_eq!(roles.counter("web").await, 1);
}

#[tokio::test]
async fn every_port_sends_its_cluster_id_and_refuses_another_one() {
    let roles = Roles::start(&[]).await;
    let id = roles.watched.status().await.expect("the cluster")["cluster_id"].clone();
    let id = id.as_str().expect("an id");
    let other = "0123456789abcdef0123456789abcdef";
    for (role, address) in roles.http_ports() {
        let (change, body) = paths(role);
        let host = format!("host: {address}\r\n");
        for path in [change, "GET /healthz", "GET /metrics", "GET /nothing"] {
            let named = format!("{host}quorate-cluster: {other}\r\n");
            let answer = ask(&address, &request(path, "1.1", &named, body)).await;
            check_problem(&format!("{role}: {path}"), &answer, 409, "wrong_cluster");
            assert_eq!(answer.header("quorate-cluster"), Some(id), "{role}: {path}");
            let twice = format!("{host}quorate-cluster: {id}\r\nquorate-cluster: {id}\r\n");
            let answer = ask(&address, &request(path, "1.1", &twice, body)).await;
            check_problem(&format!("{role}: {path}"), &answer, 400, "bad_request");
        }
        let named = format!("{host}quorate-cluster: {id}\r\n");
        let answer = ask(&address, &request("GET /healthz", "1.1", &named, "")).await;
        assert_eq!((answer.status, answer.header("quorate-cluster")), (200, Some(id)), "{role}");
    }
    roles.check_unchanged().await;
}

/// Sends `bytes` and keeps the connection open. Returns what arrives until the other side closes
/// it.
async fn until_closed(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    stream.write_all(bytes).await.expect("sent");
    let mut answer = Vec::new();
    let closed = timeout(PATIENCE, stream.read_to_end(&mut answer)).await;
    assert!(closed.is_ok(), "{address} does not close the connection after {}", bytes.escape_ascii());
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn the_text_port_and_the_peer_port_close_foreign_connections_at_once() {
    let roles = Roles::start(&[]).await;
    let (text, peer) = (roles.text.address(), roles.watched.server(0).peer.address());
    let smuggled = "<x, S1, 1, add 777, request>\n";
    let http = format!("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n{smuggled}", smuggled.len());
    let tls = b"\x16\x03\x01\x00\xf8\x01\x00\x00\xf4";
    for bytes in [
        http.as_bytes(),
        format!("GET / HTTP/1.1\n{smuggled}").as_bytes(),
        format!("<34>1 2003-10-11 syslog\n{smuggled}").as_bytes(),
        format!("<x, S1, 1>\n{smuggled}").as_bytes(),
        format!("\r\n\r\n hello\n{smuggled}").as_bytes(),
        b"G",
        tls,
        b"\x00",
        b"\xff\xfe",
    ] {
        let answer = until_closed(&text, bytes).await;
        assert_eq!(answer.lines().count(), 1, "{answer}");
        assert!(answer.starts_with("<-, S1, 0, this is not a request"), "{answer}");
        assert!(answer.ends_with(", refused>\n"), "{answer}");
    }
    let (long, too_long) = ("x".repeat(5_000), "a line has at most 4096 bytes");
    for (bytes, reason) in [
        ([b"<x, S1, 1, set \xff, request>\n", smuggled.as_bytes()].concat(), "the line is not UTF-8"),
        (format!("<x, S1, 1, set {long}, request>\n{smuggled}").into_bytes(), too_long),
        (format!("<{long}").into_bytes(), too_long),
    ] {
        let answer = until_closed(&text, &bytes).await;
        assert_eq!(answer.lines().count(), 1, "{answer}");
        assert!(answer.starts_with(&format!("<-, S1, 0, {reason}")), "{answer}");
    }
    for bytes in [http.as_bytes(), smuggled.as_bytes(), tls, b"GET ", b"\xff\xff\xff\xff"] {
        let answer = until_closed(&peer, bytes).await;
        let explained = answer.starts_with("HTTP/1.1 400 ") && !answer.contains("quorate-cluster");
        assert!(answer.is_empty() || explained, "{answer}");
    }
    assert_eq!(roles.counter("default").await, 0, "a line in the body of an HTTP request was carried out");
    // A valid request still works.
    let mut connection = Connection::open(&text).await.expect("a connection");
    connection.send(format!("\n{smuggled}").as_bytes()).await.expect("sent");
    assert!(connection.take(100).await.expect("an answer") > 0);
    assert_eq!(roles.counter("default").await, 777);
}
