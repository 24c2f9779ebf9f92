//! Malformed, oversized, slow and incomplete requests to both ports. The server must respond with a
//! clear error, and neither grow nor stop.

mod http2;
mod limits;
mod requests;
mod schemathesis;
mod strict;

use quorate_harness::Cluster;
use quorate_harness::wire::{self, Answer};
use serde_json::Value;

/// A bad request, and the problem that it must lead to.
struct Bad {
    what: &'static str,
    request: Vec<u8>,
    status: u16,
    code: &'static str,
}

fn bad(what: &'static str, request: impl Into<Vec<u8>>, status: u16, code: &'static str) -> Bad {
    Bad { what, request: request.into(), status, code }
}

fn malformed(what: &'static str, request: impl Into<Vec<u8>>) -> Bad {
    bad(what, request, 400, "bad_request")
}

fn post(path: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    post_with(path, "", body)
}

/// Builds a `POST`. Each additional header ends with a line break: `"a: b\r\n"`.
fn post_with(path: &str, headers: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}");
    [head.as_bytes(), format!("content-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()
}

fn get(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").into_bytes()
}

fn add(body: impl AsRef<[u8]>) -> Vec<u8> {
    post("/v1/counter/add", body)
}

fn session(headers: &str) -> Vec<u8> {
    post_with("/v1/counter/add", headers, r#"{"amount":1}"#)
}

/// Checks that the response is a problem with a code, a detail and an outcome.
fn check_problem(what: &str, answer: &Answer, status: u16, code: &str) {
    assert_eq!(answer.status, status, "{what}: {answer:?}");
    assert_eq!(answer.header("content-type"), Some("application/problem+json"), "{what}: {answer:?}");
    let problem = answer.json();
    assert_eq!(problem["code"], code, "{what}: {problem}");
    assert!(problem["detail"].as_str().is_some_and(|detail| !detail.is_empty()), "{what}: {problem}");
    let outcome = match code {
        "session_expired" => "unknown",
        _ => "not_applied",
    };
    assert_eq!(problem["outcome"], outcome, "{what}: {problem}");
}

async fn check_all(cluster: &Cluster, requests: Vec<Bad>) {
    let address = cluster.server("S1").listen.address();
    for Bad { what, request, status, code } in requests {
        let answer = wire::exchange(&address, &request).await;
        let answer = answer.unwrap_or_else(|e| panic!("{what}: no answer: {e}"));
        check_problem(what, &answer, status, code);
    }
}

async fn counter(cluster: &Cluster) -> Value {
    cluster.http.json(&format!("{}/v1/counter/get", cluster.url("S1"))).await.expect("the counter")["value"]
        .clone()
}
