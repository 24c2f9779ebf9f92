//! Local calls: the routes of an embedding program.

use axum::body::Bytes;
use axum::http::StatusCode;
use axum::routing::{any, get, post};
use axum::{Extension, Json, Router};
use quorate_ports::origin::Allowed;

use super::*;
use crate::LocalCall;

async fn who(Extension(call): Extension<LocalCall>) -> Json<Value> {
    Json(json!([call.server, call.is_primary, call.token]))
}

async fn broken() {
    panic!("a handler with a bug")
}

fn with_routes(builder: crate::Builder) -> crate::Builder {
    let bodies = Router::new().route("/echo", post(async |body: Bytes| (StatusCode::IM_A_TEAPOT, body)));
    let others =
        Router::new().route("/who", any(who)).route("/a/who", any(who)).route("/broken", get(broken));
    builder.routes(bodies).routes(others)
}

#[tokio::test]
async fn local_calls_need_their_permission() {
    let secured = Secured::start(with_routes).await;
    for (name, allow) in [("reader", "local=read"), ("ada", "local:a/*=write"), ("other", "counter=write")] {
        let create = json!({ "create": { "name": name, "hash": Hash(hash(name)), "allow": [allow] } });
        secured.post("admin", "/v1/cluster/tokens", create).await;
    }
    for (caller, method, path, wanted) in [
        ("", "GET", "/local/who", 401),
        ("", "GET", "/local/nothing", 401),
        ("other", "GET", "/local/who", 403),
        ("reader", "GET", "/local/who", 200),
        ("reader", "POST", "/local/who", 403),
        ("reader", "DELETE", "/local/who", 403),
        ("ada", "POST", "/local/a/who", 200),
        ("ada", "GET", "/local/who", 403),
        ("admin", "PUT", "/local/who", 200),
    ] {
        let (status, body) = secured.ask(caller, method, path, json!({})).await;
        assert_eq!(status, wanted, "{method} {path} by {caller:?}: {body}");
        assert!(status != 200 || body == json!(["S1", true, caller]), "{body}");
    }
    secured.revoke("reader").await;
    assert_eq!(secured.get("reader", "/local/who").await.0, 401);
}

#[tokio::test]
async fn local_calls_pass_the_checks_of_the_port_and_keep_their_bytes() {
    let allowed = Allowed::parse(&["http://app.example".to_owned()], &[]).unwrap();
    let plain = Secured::plain(|builder| with_routes(builder).allowed(allowed)).await;
    for (header, value, wanted) in [
        ("Origin", "http://app.example", 200),
        ("Origin", "http://other.example", 403),
        ("Host", "other.example", 421),
        ("Quorate-Cluster", "0123456789abcdef0123456789abcdef", 409),
        ("Quorate-Session", "1", 400),
        ("Quorate-Copies", "all", 400),
    ] {
        let (status, body) = answer(plain.request("", "POST", "/local/who").header(header, value)).await;
        assert_eq!(status, wanted, "{header}: {body}");
    }
    // It begins like UTF-16, and exceeds the default limit of axum.
    let bytes = [0xff, 0xfe, 0].repeat(1 << 20);
    let echoed = plain.request("", "POST", "/local/echo").body(bytes.clone()).send().await.unwrap();
    assert!(echoed.status() == StatusCode::IM_A_TEAPOT && echoed.bytes().await.unwrap() == bytes);
    assert_eq!(answer(plain.request("", "POST", "/local/echo").body(bytes.repeat(3))).await.0, 413);
    for (path, wanted, code) in [
        ("/local/broken", 500, "failed"),
        ("/local/nothing", 404, "not_found"),
        ("/local", 404, "not_found"),
        ("/localwho", 404, "not_found"),
        ("/who", 404, "not_found"),
    ] {
        let (status, problem) = plain.get("", path).await;
        assert_eq!((status, &problem["code"]), (wanted, &json!(code)), "{path}: {problem}");
    }
    assert_eq!(plain.add("", "hits").await.0, 200, "the server survives the panic");
}

#[tokio::test]
async fn a_witness_answers_local_calls_without_a_primary() {
    let first = Secured::plain(with_routes).await;
    let witness = with_routes(builder("W", &first.dir)).witness(true).join([first.server.peer()]);
    let witness = start_ready(witness).await;
    first.server.shutdown(PATIENCE).await.unwrap();
    let answered = answer(first.http.get(format!("{}/local/who", witness.url()))).await;
    assert_eq!(answered, (200, json!(["W", false, null])));
}
