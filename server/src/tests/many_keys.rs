//! Requests for many keys: `kv/get_many`, `batch/read` and `kv/delete_prefix`.

use std::sync::Arc;

use quorate_service::Refusal;

use super::kv::all;
use super::*;
use crate::hooks::{Call, Hooks};

async fn set_all(secured: &Secured, keys: impl IntoIterator<Item = (String, Value)>) {
    let set = |(key, value)| json!({ "kv": { "set": { "key": key, "value": value } } });
    let replies = secured.post("admin", "/v1/batch", Value::from_iter(keys.into_iter().map(set))).await;
    assert!(replies.as_array().unwrap().iter().all(|reply| reply["changed"] == true), "{replies}");
}

async fn with_keys(keys: &[(&str, Value)]) -> Secured {
    let secured = Secured::start(coordinating).await;
    set_all(&secured, keys.iter().map(|(key, value)| ((*key).to_owned(), value.clone()))).await;
    secured
}

async fn get_many(secured: &Secured, caller: &str, keys: Value) -> Answer {
    secured.ask(caller, "POST", "/v1/kv/get_many", json!({ "keys": keys })).await
}

#[tokio::test]
async fn get_many_answers_in_the_order_of_its_keys_and_writes_nothing() {
    let bytes = json!({ "base64": "/w==" });
    let secured = with_keys(&[("number", json!(7)), ("text", json!("")), ("bytes", bytes.clone())]).await;
    let revision = secured.get("admin", "/v1/kv/get?key=text").await.1["revision"].clone();
    let keys = json!(["text", "absent", "number", "bytes", "number"]);
    let expected = json!({ "values": ["", null, "7", bytes, "7"], "revision": revision });
    assert_eq!(get_many(&secured, "admin", keys).await, (200, expected));
    assert_eq!(get_many(&secured, "admin", json!([])).await.1["values"], json!([]));
    let stale = secured.post("admin", "/v1/kv/get_many?read=stale", json!({ "keys": ["number"] })).await;
    assert!(stale["age_ms"].is_u64(), "{stale}");
}

#[tokio::test]
async fn get_many_shows_no_key_whose_ttl_has_passed() {
    let secured = with_keys(&[]).await;
    secured.post("admin", "/v1/kv/set", json!({ "key": "brief", "value": 1, "ttl_ms": 100 })).await;
    tokio::time::sleep(Duration::from_millis(150)).await;
    assert_eq!(get_many(&secured, "admin", json!(["brief"])).await.1["values"], json!([null]));
}

#[tokio::test]
async fn get_many_refuses_what_is_malformed_too_large_or_forbidden() {
    let secured = with_keys(&[("large", json!("x".repeat(250_000)))]).await;
    secured.create("ada", &["counter:a*=read", "register:a*=read"], None).await;
    for (caller, keys, status) in [
        ("ada", json!(["a", "ab"]), 200),
        ("ada", json!(["a", "b"]), 403),
        ("admin", json!([""]), 400),
        ("admin", json!("a"), 400),
        ("admin", json!(vec!["a"; 10_000]), 200),
        ("admin", json!(vec!["a"; 10_001]), 413),
        ("admin", json!(vec!["large"; 33]), 200),
        ("admin", json!(vec!["large"; 34]), 413),
    ] {
        assert_eq!(get_many(&secured, caller, keys.clone()).await.0, status, "{:.80}", keys.to_string());
    }
    assert!(detail(&secured.get("admin", "/v1/kv/get_many?keys=a").await.1).contains("with POST"));
}

#[tokio::test]
async fn each_query_of_a_batch_gets_the_answer_that_it_would_get_alone() {
    let secured = with_keys(&[("a b", json!(1)), ("b", json!("secret"))]).await;
    secured.create("ada", &["counter:a*=read", "register:a*=read"], None).await;
    let queries = ["kv/get?key=a%20b", "kv/get?key=b", "counter/get?name=a", "kv/get", "none/get", "kv/set"];
    let answers = secured.post("ada", "/v1/batch/read", json!(queries)).await;
    for (query, answer) in queries.iter().zip(answers.as_array().unwrap()) {
        match secured.get("ada", &format!("/v1/{query}")).await {
            (200, alone) => assert_eq!(*answer, alone),
            (status, alone) => {
                let refused = &answer["refused"];
                assert_eq!(
                    (&refused["status"], &refused["code"]),
                    (&json!(status), &alone["code"]),
                    "{query}"
                );
            }
        }
    }
    assert_eq!(answers.as_array().unwrap().len(), queries.len());
}

#[tokio::test]
async fn a_batch_of_queries_has_limits() {
    let secured = with_keys(&[("large", json!("x".repeat(250_000)))]).await;
    let read = async |path: &str, queries: Value| secured.ask("admin", "POST", path, queries).await;
    assert_eq!(read("/v1/batch/read", json!(vec!["kv/get?key=a"; 1_000])).await.0, 200);
    assert_eq!(read("/v1/batch/read", json!(vec!["kv/get?key=a"; 1_001])).await.0, 413);
    assert_eq!(read("/v1/batch/read?key=a", json!([])).await.0, 400);
    let (_, answers) = read("/v1/batch/read", json!(vec!["kv/get?key=large"; 6])).await;
    assert!(answers[4]["value"].is_string());
    assert_eq!(answers[5]["refused"]["code"], "too_large");
}

#[tokio::test]
async fn delete_prefix_removes_only_its_keys_in_steps() {
    let secured = with_keys(&[("p", json!(1)), ("p0", json!("x"))]).await;
    let value = |n: u32| if n.is_multiple_of(2) { json!(n) } else { json!("text") };
    set_all(&secured, (0..2_500).map(|n| (format!("p/{n:04}"), value(n)))).await;
    let step = async |after: &Value| {
        secured.post("admin", "/v1/kv/delete_prefix", json!({ "prefix": "p/", "after": after })).await
    };
    let first = step(&Value::Null).await;
    let second = step(&first["next"]).await;
    assert_eq!(json!([first["deleted"], second["deleted"], second["next"]]), json!([2_000, 500, null]));
    let left = secured.get("admin", "/v1/kv/list").await.1;
    assert_eq!(Vec::from_iter(left["keys"].as_array().unwrap().iter().map(|row| &row["key"])), ["p", "p0"]);
}

#[tokio::test]
async fn delete_prefix_needs_a_prefix_and_the_permission_for_all_of_it() {
    let secured = with_keys(&[("ab", json!(1)), ("b", json!(1))]).await;
    secured.create("ada", &["counter:ab*=write", "register:ab*=write"], None).await;
    let delete = async |caller, prefix: &str| {
        secured.ask(caller, "POST", "/v1/kv/delete_prefix", json!({ "prefix": prefix })).await
    };
    assert_eq!([delete("admin", "").await.0, delete("ada", "a").await.0], [400, 403]);
    let items = json!([{ "kv": { "delete_prefix": { "prefix": "a" } } }]);
    let atomic = secured.request("admin", "POST", "/v1/batch").header("Quorate-Atomic", "true");
    assert_eq!(answer(atomic.body(items.to_string())).await.1["refusal"], "not_atomic");
    assert_eq!(delete("ada", "ab").await.1["deleted"], 1);
}

#[derive(Debug)]
struct Permissive;

impl Hooks for Permissive {
    fn before_call(&self, _: &Call) -> Result<(), Refusal> {
        Ok(())
    }
}

#[tokio::test]
async fn delete_prefix_is_refused_with_hooks() {
    let server = Secured::plain(|builder| all(builder).hooks(Arc::new(Permissive))).await;
    server.post("", "/v1/kv/set", json!({ "key": "a", "value": 1 })).await;
    let (_, problem) = server.ask("", "POST", "/v1/kv/delete_prefix", json!({ "prefix": "a" })).await;
    assert!([&problem["hook"], &problem["refusal"]].contains(&&json!("needs_names")), "{problem}");
    assert_eq!(get_many(&server, "", json!(["a"])).await.1["values"], json!(["1"]));
}
