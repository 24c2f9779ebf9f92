//! Valid HTTP requests with invalid content.

use quorate_harness::{Cluster, wire};
use serde_json::json;

use super::{add, bad, check_all, counter, get, malformed, post, post_with, session};

const LAST_SEQUENCE: u64 = (1 << 53) - 1;

#[tokio::test]
async fn malformed_commands_are_refused() {
    let cluster = Cluster::start(1).await;
    let deep = format!("{{\"amount\":{}", "[".repeat(100_000));
    let long = format!(r#"{{"name":"{}","amount":1}}"#, "n".repeat(257));
    let text = format!(r#"{{"text":"{}"}}"#, "t".repeat((256 << 10) + 1));
    let requests = vec![
        malformed("no body", add("")),
        malformed("truncated JSON", add(r#"{"amount":"#)),
        malformed("not JSON", add("amount=5")),
        malformed("two values", add(r#"{"amount":1}{"amount":1}"#)),
        malformed("a second command smuggled in", add(r#"{"amount":1},"set":{"value":9}"#)),
        malformed("our own braces closed", add(r#"{"amount":1}}"#)),
        malformed("a list", add(r#"["hits",1]"#)),
        malformed("null", add("null")),
        malformed("a field missing", add(r#"{"name":"hits"}"#)),
        malformed("an unknown field", add(r#"{"amount":1,"colour":"red"}"#)),
        malformed("a field twice", add(r#"{"amount":1,"amount":2}"#)),
        malformed("a text for a number", add(r#"{"amount":"1"}"#)),
        malformed("a fraction", add(r#"{"amount":1.5}"#)),
        malformed("more than an i64", add(r#"{"amount":9223372036854775808}"#)),
        malformed("a number that is too large", add(r#"{"amount":1e999}"#)),
        malformed("deep nesting", add(deep)),
        malformed("invalid UTF-8", add(b"{\"name\":\"\xff\xfe\",\"amount\":1}")),
        malformed("half a surrogate", add(r#"{"name":"\ud800","amount":1}"#)),
        malformed("a raw NUL", add(b"{\"name\":\"a\0b\",\"amount\":1}")),
        malformed("an escaped NUL", add(r#"{"name":"a\u0000b","amount":1}"#)),
        malformed("an empty name", add(r#"{"name":"","amount":1}"#)),
        malformed("a name of 257 bytes", add(long)),
        malformed("fields in the URL", post("/v1/counter/add?name=lost", r#"{"amount":1}"#)),
        bad("a text over 256 KiB", post("/v1/register/set", text), 413, "too_large"),
        bad("an unknown service", post("/v1/oracle/ask", "{}"), 404, "unknown_service"),
        bad("a built-in service", post("/v1/system/tick", "{}"), 404, "unknown_service"),
        bad("a query as a command", post("/v1/counter/get", "{}"), 404, "not_found"),
        bad("a query as a command, with a parameter", post("/v1/counter/get?name=a", "{}"), 404, "not_found"),
        bad("an unknown command", post("/v1/counter/explode", "{}"), 404, "not_found"),
        bad("a command with a quote", post("/v1/counter/add%22", "{}"), 404, "not_found"),
        bad("a command in capitals", post("/v1/counter/ADD", "{}"), 404, "not_found"),
        bad("a service of NULs", post("/v1/%00%00/add", "{}"), 404, "unknown_service"),
        malformed("a path of invalid UTF-8", post("/v1/counter/%ff%fe", "{}")),
        bad("an unknown path", get("/v2/everything"), 404, "not_found"),
        bad("a longer path", post("/v1/counter/add/more", "{}"), 404, "not_found"),
        bad("DELETE of a command", [b"DELETE", &get("/v1/counter/add")[3..]].concat(), 405, "bad_request"),
        bad("an unknown method", [b"BREW", &get("/v1/counter/add")[3..]].concat(), 405, "bad_request"),
        bad("POST to a page", post("/v1/status", "{}"), 405, "bad_request"),
    ];
    check_all(&cluster, requests).await;
    assert_eq!(counter(&cluster).await, 0, "a malformed request was carried out");
    cluster.check_serves().await;
}

#[tokio::test]
async fn malformed_queries_sessions_and_watches_are_refused() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let long = format!("/v1/counter/get?name={}", "n".repeat(40_000));
    let many = format!("/v1/counter/get?{}", "a=b&".repeat(10_000));
    let named = format!(r#"{{"name":"{}"}}"#, "n".repeat(257));
    let last_event = b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nlast-event-id: ";
    let numbered =
        |id: &str, n: &str| session(&format!("quorate-session: {id}\r\nquorate-sequence: {n}\r\n"));
    let expired = |what, request: Vec<u8>| bad(what, request, 410, "session_expired");
    let requests = vec![
        bad("an unknown query", get("/v1/counter/explain"), 404, "not_found"),
        bad("an unknown service", get("/v1/oracle/get"), 404, "unknown_service"),
        malformed("a huge query string", get(&long)),
        malformed("thousands of parameters", get(&many)),
        malformed("an unknown parameter", get("/v1/counter/get?colour=red")),
        malformed("a parameter twice", get("/v1/counter/get?name=a&name=b")),
        malformed("an escaped NUL", get("/v1/counter/get?name=a%00b")),
        malformed("invalid UTF-8", get("/v1/counter/get?name=a%ffb")),
        malformed("a limit in words", get("/v1/counter/list?limit=many")),
        malformed("a limit of 0", get("/v1/counter/list?limit=0")),
        malformed("a limit of 1001", get("/v1/counter/list?limit=1001")),
        malformed("a limit of -1", get("/v1/counter/list?limit=-1")),
        malformed("an unknown level", get("/v1/counter/get?read=soon")),
        malformed("an age without stale", get("/v1/counter/get?max_age_ms=5")),
        malformed("an age too large", get("/v1/counter/get?read=stale&max_age_ms=99999999999999999999")),
        malformed("half a session", session("quorate-session: 1\r\n")),
        malformed("a session that is not a number", numbered("one", "1")),
        malformed("session 0", numbered("0", "1")),
        malformed("sequence -1", numbered("1", "-1")),
        malformed("over a u64", numbered("18446744073709551616", "1")),
        malformed("bytes in a header", numbered("\u{ff}", "1")),
        malformed("acked too far", numbered("1", "1\r\nquorate-acked: 1")),
        expired("no such session", numbered("99", "1")),
        malformed("a session with an empty name", post("/v1/sessions", r#"{"name":""}"#)),
        malformed("a session with a name that is too long", post("/v1/sessions", named)),
        malformed("a negative time to live", post("/v1/sessions", r#"{"ttl_ms":-1}"#)),
        malformed("an unknown field", post("/v1/sessions", r#"{"colour":1}"#)),
        expired("a keepalive of an unknown session", post("/v1/sessions/7/keepalive", "")),
        malformed("a keepalive of session x", post("/v1/sessions/x/keepalive", "")),
        malformed("an invalid position", get("/v1/watch?from=x")),
        malformed("half a position", get("/v1/watch?from=1.")),
        malformed("a watch's unknown parameter", get("/v1/watch?colour=red")),
        malformed("a Last-Event-ID of bytes", [&last_event[..], &b"\xff\xfe\r\n\r\n"[..]].concat()),
        malformed("a log from x", get("/v1/log?from=x")),
        malformed("a log's unknown parameter", get("/v1/log?colour=red")),
    ];
    check_all(&cluster, requests).await;
    // Numbers at the end of their range are valid.
    let address = cluster.server("S1").listen.address();
    for path in ["/v1/log?from=18446744073709551615&limit=1000", "/v1/log?from=0&limit=1"] {
        assert_eq!(wire::exchange(&address, &get(path)).await.expect(path).status, 200, "{path}");
    }
    let id = cluster.http.session(&url, 86_400_000).await;
    let last =
        format!("quorate-session: {id}\r\nquorate-sequence: {0}\r\nquorate-acked: 1\r\n", LAST_SEQUENCE);
    assert_eq!(wire::exchange(&address, &session(&last)).await.expect("an answer").status, 200);
    let kept = wire::exchange(&address, &post(&format!("/v1/sessions/{id}/keepalive"), "")).await;
    assert_eq!(kept.expect("an answer").json()["next_sequence"], LAST_SEQUENCE + 1);
    let two = r#"[{"counter":{"add":{"amount":1}}},{"counter":{"add":{"amount":1}}}]"#;
    let batch = malformed("a batch past the last sequence", post_with("/v1/batch", &last, two));
    let watch = malformed("a watch from the future", get("/v1/watch?from=18446744073709551615.4294967295"));
    check_all(&cluster, vec![batch, watch]).await;
    cluster.check_serves().await;
}

#[tokio::test]
async fn malformed_batches_and_changes_are_refused() {
    let cluster = Cluster::start(1).await;
    let batch = |body: &str| post("/v1/batch", body);
    let change = |body: &str| post("/v1/cluster/members", body);
    let item = r#"{"counter":{"add":{"amount":1}}}"#;
    let second = |body: &str| batch(&format!("[{item},{body}]"));
    let too_many = format!("[{}]", vec![item; 4097].join(","));
    // A million items. Parsed, each would take more memory than its text.
    let million = format!("[{}]", vec![r#"{"a":1}"#; (1 << 20) - 1].join(","));
    let keys: Vec<String> = (0..500_000).map(|n| format!("\"{n:07}\":1")).collect();
    let wide = format!("[{{{}}}]", keys.join(","));
    let requests = vec![
        malformed("not a list", batch("{}")),
        malformed("a list of numbers", batch("[1,2]")),
        malformed("an item without a service", batch("[{}]")),
        malformed("an item with two services", batch(r#"[{"counter":{},"register":{}}]"#)),
        malformed("one bad item among good ones", second(r#"{"counter":{"add":{}}}"#)),
        bad("an unknown service", batch(r#"[{"oracle":{"ask":{}}}]"#), 404, "unknown_service"),
        bad("an unknown service in a later item", second(r#"{"oracle":{}}"#), 404, "unknown_service"),
        bad("an unknown command", batch(r#"[{"counter":{"explode":{}}}]"#), 404, "not_found"),
        bad("too many items", batch(&too_many), 413, "too_large"),
        bad("far too many items", batch(&million), 413, "too_large"),
        malformed("an item of many services", batch(&wide)),
        malformed("truncated", batch(&format!("[{item},"))),
        malformed("an empty change", change("{}")),
        malformed("an unknown change", change(r#"{"op":"explode","name":"S1"}"#)),
        bad("an unknown server", change(r#"{"op":"promote","name":"nobody"}"#), 404, "not_found"),
        malformed("an invalid log id", change(r#"{"op":"promote","name":"S1","if_membership":"x"}"#)),
        bad("the only voter", change(r#"{"op":"remove","name":"S1"}"#), 409, "refused"),
        bad("a transfer to nobody", post("/v1/cluster/transfer", r#"{"to":"nobody"}"#), 404, "not_found"),
        malformed("settings as a list", post("/v1/cluster/settings", "[]")),
        malformed("an unknown setting", post("/v1/cluster/settings", r#"{"colour":"red"}"#)),
    ];
    check_all(&cluster, requests).await;
    assert_eq!(counter(&cluster).await, 0, "a malformed request was carried out");
    cluster.check_serves().await;
}

#[tokio::test]
async fn unusual_names_are_stored_unchanged() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let longest = "n".repeat(256);
    let special = [" ", "a b", "%00", "a&b=c?d#e", "\"'\\", "..", "../../etc/passwd"];
    let mut names =
        Vec::from_iter(special.into_iter().chain(["ü/☃", "\u{10ffff}", "日本", longest.as_str()]));
    for name in &names {
        let body = json!({"name": name, "amount": 7});
        let added = cluster.http.post(&format!("{url}/v1/counter/add"), &body).await.expect("an answer");
        assert_eq!(added.status, 200, "{name:?}: {added:?}");
        let query: String = name.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let got = cluster.http.json(&format!("{url}/v1/counter/get?name={query}")).await;
        assert_eq!(got.expect("the counter")["value"], 7, "{name:?}");
    }
    let list = cluster.http.json(&format!("{url}/v1/counter/list")).await.expect("a list");
    names.sort_unstable();
    let listed: Vec<&str> =
        list["counters"].as_array().expect("rows").iter().filter_map(|row| row["name"].as_str()).collect();
    assert_eq!(listed, names);
}

#[tokio::test]
async fn a_refusal_before_the_body_has_arrived_leaves_the_connection_usable() {
    let cluster = Cluster::start(1).await;
    let address = cluster.server("S1").listen.address();
    let mut connection = wire::Connection::open(&address).await.expect("a connection");
    let refused = [
        ("/v1/counter/add", "Quorate-Session: x\r\n", 400),
        ("/v1/counter/add?amount=1", "", 400),
        ("/v1/batch", "Quorate-Session: x\r\n", 400),
        ("/v1/nothing/add", "", 404),
    ];
    for (path, header, status) in refused {
        let head = format!("POST {path} HTTP/1.1\r\nHost: {address}\r\n{header}Content-Length: 2\r\n\r\n");
        connection.send(head.as_bytes()).await.expect("the connection is open");
        assert_eq!(connection.answer().await.expect("an answer").status, status, "{path}");
        connection.send(b"{}").await.expect("the connection is open");
    }
}
