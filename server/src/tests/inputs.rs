//! Input that the ports must tolerate: requests of programs for earlier releases, text as editors
//! save it, and tokens in the wrong place.

use quorate_ports::origin::Allowed;

use super::*;

#[tokio::test]
async fn numbers_out_of_range_become_the_nearest_valid_one() {
    let server = Secured::plain(|builder| builder).await;
    for (asked, granted) in [(0, 1_000), (999, 1_000), (86_400_001, 86_400_000), (u64::MAX, 86_400_000)] {
        let (status, session) = server.ask("", "POST", "/v1/sessions", json!({ "ttl_ms": asked })).await;
        assert_eq!((status, &session["ttl_ms"]), (201, &json!(granted)), "{session}");
    }
    let adds = vec![json!({ "counter": { "add": { "amount": 1 } } }); 1_001];
    assert_eq!(server.ask("", "POST", "/v1/batch", json!(adds)).await.0, 200);
    for (limit, length) in [(0, 1), (1_001, 1_000), (u64::MAX, 1_000)] {
        let (_, page) = server.get("", &format!("/v1/log?limit={limit}")).await;
        assert_eq!(page["deltas"].as_array().map(Vec::len), Some(length), "{limit}");
    }
}

#[tokio::test]
async fn parts_that_cannot_change_the_meaning_of_a_request_are_ignored() {
    let server = Secured::plain(|builder| builder).await;
    for path in ["/healthz", "/readyz", "/metrics", "/v1/status", "/v1/cluster"] {
        for query in ["x=1", "verbose", "_=100%", "from=a", "from=%20&number=1", "ints=1"] {
            let (status, body) = server.get("", &format!("{path}?{query}")).await;
            let is_option = query == "ints=1" && path.starts_with("/v1/");
            assert_eq!(status, if is_option { 400 } else { 200 }, "{path}?{query}: {body}");
        }
    }
    let add = server.request("", "POST", "/v1/counter/add").header("Quorate-Acked", "7");
    assert_eq!(answer(add.body(r#"{"amount":1}"#)).await.1["value"], 1);
    let batch = server.request("", "POST", "/v1/batch").header("Quorate-Acked", "7");
    assert_eq!(answer(batch.body(r#"[{"counter":{"add":{"amount":1}}}]"#)).await.1[0]["value"], 2);

    let session = server.ask("", "POST", "/v1/sessions", json!({})).await.1["session"].to_string();
    for (method, path, body) in [
        ("GET", "/v1/counter/get", ""),
        ("GET", "/v1/log", ""),
        ("GET", "/v1/status", ""),
        ("POST", "/v1/cluster/settings", r#"{"restart":"never"}"#),
        ("POST", &format!("/v1/sessions/{session}/keepalive"), ""),
        ("DELETE", &format!("/v1/sessions/{session}"), "{}"),
    ] {
        let request = server.request("", method, path).header("Quorate-Session", &session);
        let (status, body) = answer(request.header("Quorate-Sequence", "1").body(body)).await;
        assert_eq!(status, 200, "{method} {path}: {body}");
    }
}

/// The ways in which editors save a text.
fn encodings(text: &str) -> [Vec<u8>; 4] {
    let marked = format!("\u{feff}{text}");
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    [
        format!("\r\n {text} \r\n\r\n").into_bytes(),
        marked.clone().into_bytes(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
    ]
}

#[tokio::test]
async fn a_json_body_means_the_same_in_every_encoding() {
    let server = Secured::plain(|builder| builder).await;
    for (path, body, field, wanted) in [
        ("/v1/register/set", r#"{"text":"grün"}"#, "/text", json!("grün")),
        ("/v1/batch", r#"[{"register":{"set":{"text":"🐢"}}}]"#, "/0/text", json!("🐢")),
        ("/v1/sessions", r#"{"ttl_ms":5000}"#, "/ttl_ms", json!(5_000)),
        ("/v1/cluster/settings", r#"{"restart":"never"}"#, "/settings/restart", json!("never")),
    ] {
        for bytes in encodings(body) {
            let (_, reply) = answer(server.request("", "POST", path).body(bytes.clone())).await;
            assert_eq!(reply.pointer(field), Some(&wanted), "{}: {reply}", bytes.escape_ascii());
        }
    }
    let (status, problem) = answer(server.request("", "POST", "/v1/batch").body(&b"\xff\xfe[\0]"[..])).await;
    assert!(status == 400 && problem.to_string().contains("not valid UTF-16"), "{problem}");
}

/// Sends bytes to a port, and returns all that it answers.
async fn exchange(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = String::new();
    timeout(PATIENCE, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    answer
}

#[tokio::test]
async fn a_line_means_the_same_in_utf8_and_utf16_is_named() {
    let (text, redis) = (free_address(), free_address());
    let _server = Secured::plain(|builder| builder.text_listen(&text).redis(&redis)).await;
    for (address, line, reply) in [
        (&text, "<C1, S1, 8, hello_world, request>\r\n", "<C1, S1, 8, hello_world, reply>\n"),
        (&redis, "SET a b\r\n", "+OK\r\n"),
    ] {
        let [spaced, marked, utf16 @ ..] = encodings(line);
        assert_eq!([exchange(address, &spaced).await, exchange(address, &marked).await], [reply, reply]);
        for bytes in utf16 {
            let answer = exchange(address, &bytes).await;
            assert!(answer.contains("in UTF-16"), "{}: {answer}", bytes.escape_ascii());
        }
    }
}

#[tokio::test]
async fn no_error_repeats_a_token() {
    let (text, redis) = (free_address(), free_address());
    let server = Secured::plain(|builder| builder.text_listen(&text).redis(&redis)).await;
    let http = server.server.url().trim_start_matches("http://").to_owned();
    let get = |target: &str, header: &str| (&http, format!("GET {target} HTTP/1.0\r\n{header}\r\n\r\n"));
    let token = token("leaked");
    let post = |path: &str, body: &str| {
        let body = body.replace('@', &token);
        (&http, format!("POST {path} HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len()))
    };
    for (address, request) in [
        get("/@", "a: b"),
        get("/v1/@/get", "a: b"),
        get("/v1/counter/@", "a: b"),
        get("/v1/counter/get?@=1", "a: b"),
        get("/v1/counter/get?read=@", "a: b"),
        get("/v1/status?ints=@", "a: b"),
        get("/v1/watch?from=@", "a: b"),
        get("/v1/status", "host: @"),
        get("/v1/status", "origin: http://@"),
        get("/v1/status", "quorate-cluster: @"),
        get("/v1/status", "quorate-@: 1"),
        post("/v1/counter/add", r#"{"amount":"@"}"#),
        post("/v1/batch", r#"[{"@":{}}]"#),
        post("/v1/sessions", r#"{"name":"@"}"#),
        post("/v1/sessions/@/keepalive", ""),
        post("/v1/cluster/members", r#"{"op":"@"}"#),
        post("/v1/cluster/settings", r#"{"mode":"@"}"#),
        (&redis, "@\r\n".to_owned()),
        (&redis, format!("{}@\r\n", "x".repeat(35))),
        (&text, "<@, S1, 1, add 1, request>\n".to_owned()),
        (&text, "<C1, S1, @, add 1, request>\n".to_owned()),
        (&text, "<LFD1, @, 1, heartbeat>\n".to_owned()),
    ] {
        let mut peer = BufReader::new(TcpStream::connect(address).await.unwrap());
        peer.write_all(request.replace('@', &token).as_bytes()).await.unwrap();
        // An HTTP response ends with its connection, and the others with their line.
        let (end, mut answer) = (if *address == http { 0 } else { b'\n' }, Vec::new());
        timeout(PATIENCE, peer.read_until(end, &mut answer)).await.unwrap().unwrap();
        let answer = String::from_utf8_lossy(&answer).to_lowercase();
        assert!(
            [r#""code""#, "-err", "refused>"].iter().any(|word| answer.contains(word)),
            "{request}: {answer}"
        );
        assert!(!answer.contains(&token[..16].to_lowercase()), "{request}: {answer}");
    }
}

#[tokio::test]
async fn the_certificate_names_the_allowed_hosts() {
    let dir = tempfile::tempdir().unwrap();
    for hosts in [vec!["lb.example", "10.1.2.3"], vec![]] {
        let allowed = Allowed::parse(&[], &Vec::from_iter(hosts.iter().map(ToString::to_string))).unwrap();
        let bound = builder("S1", &dir).secured(true).allowed(allowed).bind().await.unwrap();
        if bound.is_new().unwrap() {
            bound.init_cluster().await.unwrap();
        }
        let server = bound.start().await.unwrap();
        assert_eq!(server.node().keyring().unwrap().subject().hosts, [vec!["127.0.0.1"], hosts].concat());
        server.shutdown(PATIENCE).await.unwrap();
    }
}
