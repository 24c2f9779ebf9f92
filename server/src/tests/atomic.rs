//! Atomic batches and lists of fences, over HTTP.

use std::sync::{Arc, Mutex};

use quorate_service::Refusal;
use quorate_services::jobs::Jobs;
use reqwest::RequestBuilder;

use super::waits::topics_until;
use super::*;
use crate::hooks::{Call, Hooks};

fn add(name: &str) -> Value {
    json!({ "counter": { "add": { "name": name, "amount": 1 } } })
}

fn take_seat() -> Value {
    json!({ "register": { "compare_and_set": { "name": "seat", "expect": null, "text": "ada" } } })
}

fn with(mut item: Value, key: &str, value: Value) -> Value {
    item[key] = value;
    item
}

fn atomic(server: &Secured, caller: &str, items: &[Value]) -> RequestBuilder {
    server
        .request(caller, "POST", "/v1/batch")
        .header("Quorate-Atomic", "true")
        .body(json!(items).to_string())
}

fn fenced_add(server: &Secured, caller: &str, name: &str, fences: &str) -> RequestBuilder {
    let request = server.request(caller, "POST", "/v1/counter/add?fenced").header("Quorate-Fence", fences);
    request.body(add(name)["counter"]["add"].to_string())
}

/// The status, the refusal and the index of the command that has caused it.
async fn verdict(request: RequestBuilder) -> Value {
    let (status, body) = answer(request).await;
    json!([status, body["refusal"], body["index"]])
}

#[tokio::test]
async fn a_follower_applies_all_commands_or_none_under_one_sequence() {
    let first = Secured::plain(|builder| builder).await;
    let follower = start_ready(builder("S2", &first.dir).join([first.server.peer()])).await;
    let session = first.post("", "/v1/sessions", json!({})).await["session"].to_string();
    let send = async |sequence: u64, items: &[Value]| {
        let request = first.http.post(format!("{}/v1/batch", follower.url())).body(json!(items).to_string());
        let request = request.header("Quorate-Session", &session).header("Quorate-Sequence", sequence);
        answer(request.header("Quorate-Atomic", "true")).await
    };
    let (booking, late) = ([add("a"), take_seat(), add("a")], [add("undone"), take_seat()]);
    let (booked, refused) = (send(1, &booking).await, send(2, &late).await);
    assert_eq!((booked.0, &booked.1[2]["value"]), (200, &json!(2)), "{booked:?}");
    assert_eq!(booked.1[0]["revision"], booked.1[2]["revision"]);
    let fields =
        ["refusal", "index", "service", "command", "current", "outcome"].map(|field| &refused.1[field]);
    assert_eq!(
        json!(fields),
        json!(["compare_failed", 1, "register", "compare_and_set", "ada", "not_applied"])
    );
    assert_eq!((send(1, &booking).await, send(2, &late).await), (booked, refused));
    assert_eq!(send(2, &booking).await.1["code"], "sequence_reused");

    let copied = atomic(&first, "", &[add("end")]).header("Quorate-Copies", "all").send().await.unwrap();
    assert_eq!(copied.headers()["quorate-copies"], "1");
    let mut watch = first.request("", "GET", "/v1/watch?service=counter&from=0").send().await.unwrap();
    assert_eq!(topics_until(&mut watch, "end").await, ["a", "a", "end"]);
}

#[tokio::test]
async fn a_mistake_applies_nothing() {
    let plain = Secured::plain(|builder| builder).await;
    let post = |path: &str, body: Value| plain.request("", "POST", path).body(body.to_string());
    let then = |item: Value| atomic(&plain, "", &[add("a"), item]);
    let marked = json!([add("a"), with(add("a"), "Quorate-Atomic", json!(true))]);
    let listed =
        |request: RequestBuilder| request.header("Quorate-Session", 1).header("Quorate-Sequence", "1-2");
    for (request, status, index) in [
        (post("/v1/batch", marked.clone()), 400, None),
        (listed(post("/v1/batch", marked.clone())), 400, None),
        (post("/v1/batch", marked).header("Quorate-Atomic", "false"), 400, None),
        (post("/v1/batch", json!([add("a")])).header("Quorate-Atomic", "yes"), 400, None),
        (
            post("/v1/counter/add", json!({ "name": "a", "amount": 1 })).header("Quorate-Atomic", "true"),
            400,
            None,
        ),
        (post("/v1/sessions", json!({})).header("Quorate-Atomic", "true"), 400, None),
        (listed(then(add("a"))), 400, None),
        (then(json!({ "counter": { "add": { "amount": [] } } })), 400, Some(1)),
        (then(json!({ "system": "tick" })), 404, Some(1)),
        (then(json!({ "batch": { "atomic": [] } })), 404, Some(1)),
        (then(add(&"n".repeat(5_000))), 409, Some(1)),
        (atomic(&plain, "", &vec![add("a"); 1_025]), 413, None),
        (atomic(&plain, "", &[]), 200, None),
    ] {
        let (got, body) = answer(request).await;
        assert_eq!((got, body["index"].as_u64()), (status, index), "{body}");
    }
    assert_eq!(answer(atomic(&plain, "", &vec![add("a"); 1_024])).await.1[1_023]["value"], 1_024);
}

#[tokio::test]
async fn all_fences_must_be_held_before_the_first_command() {
    let plain = Secured::plain(coordinating).await;
    let acquire = |name: &str| json!({ "locks": { "acquire": { "name": name, "ttl_ms": 3_600_000 } } });
    let grants = answer(atomic(&plain, "", &[acquire("x"), acquire("y")])).await.1;
    assert_ne!(grants[0]["lease"], grants[1]["lease"]);
    let (x, y) = (&grants[0]["token"], &grants[1]["token"]);
    let release = json!({ "locks": { "release": { "name": "y", "token": y } } });
    let items = [release, with(add("a"), "Quorate-Fence", json!([y]))];
    for wanted in [json!([200, null, null]), json!([409, "fenced", null])] {
        assert_eq!(verdict(fenced_add(&plain, "", "a", &format!("{y}, {x}"))).await, wanted);
        let replies =
            plain.post("", "/v1/batch", json!([with(add("a"), "Quorate-Fence", json!([x, y]))])).await;
        assert_eq!(replies[0]["refused"]["refusal"], wanted[1]);
        assert_eq!(verdict(atomic(&plain, "", &items).header("Quorate-Fence", x.to_string())).await, wanted);
    }
    assert_eq!(plain.get("", "/v1/counter/get?name=a").await.1["value"], 3);
    let log = plain.get("", "/v1/log?limit=1000").await.1;
    let fenced = log["deltas"].as_array().unwrap().iter().filter(|delta| delta["fences"] == json!([x, y]));
    let services: Value = fenced.take(3).map(|delta| delta["service"].clone()).collect();
    assert_eq!(services, json!(["counter", "counter", "batch"]));
}

#[tokio::test]
async fn each_command_needs_its_permission_also_in_the_log() {
    let secured = Secured::start(|builder| builder.service(Jobs)).await;
    secured.create("ada", &["counter:a*=write", "jobs:a*=write"], None).await;
    let submit = |queue: &str| json!({ "jobs": { "submit": { "queue": queue, "payload": "p" } } });
    let jobs = answer(atomic(&secured, "admin", &[submit("a"), submit("hidden")])).await.1;
    let cancel = |n: usize| json!({ "jobs": { "cancel": { "id": jobs[n]["id"] } } });
    for forbidden in [add("b"), cancel(1)] {
        assert_eq!(verdict(atomic(&secured, "ada", &[add("a"), forbidden])).await, json!([403, null, 1]));
    }
    assert_eq!(answer(atomic(&secured, "ada", &[add("a"), cancel(0)])).await.1[0]["value"], 1);
    for (name, status) in [("a", 409), ("b", 403)] {
        assert_eq!(answer(fenced_add(&secured, "ada", name, "5,9")).await.0, status);
    }
    answer(atomic(&secured, "ada", &[add("a-shown")])).await;
    let log = secured.get("ada", "/v1/log?limit=1000").await.1;
    let batches = log["deltas"].as_array().unwrap().iter().filter_map(|delta| delta["command"].get("atomic"));
    assert_eq!(Vec::from_iter(batches), [&json!([add("a-shown")])]);
}

/// Refuses the counter `secret`, and records the codes of all results.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<String>>);

impl Hooks for Recorder {
    fn before_call(&self, call: &Call) -> Result<(), Refusal> {
        if call.fields["name"] == "secret" { Err(Refusal::new("secret", "no")) } else { Ok(()) }
    }

    fn after_reply(&self, call: &Call, reply: &Result<Value, Refusal>) {
        let code = reply.as_ref().err().map_or("ok", |refusal| refusal.code.as_str());
        self.0.lock().unwrap().push(format!("{} {code}", call.service));
    }
}

#[tokio::test]
async fn hooks_see_each_command() {
    let recorder = Arc::new(Recorder::default());
    let plain = Secured::plain(|builder| builder.hooks(recorder.clone())).await;
    let problem = answer(atomic(&plain, "", &[take_seat(), add("secret")])).await.1;
    assert_eq!(json!([problem["hook"], problem["index"]]), json!(["secret", 1]));
    assert_eq!(answer(fenced_add(&plain, "", "secret", "5,9")).await.1["hook"], "secret");
    for status in [200, 409] {
        assert_eq!(answer(atomic(&plain, "", &[add("a"), take_seat()])).await.0, status);
    }
    assert_eq!(
        *recorder.0.lock().unwrap(),
        ["counter ok", "register ok", "counter aborted", "register compare_failed"]
    );
}

#[tokio::test]
async fn an_idempotency_key_belongs_to_its_token_and_needs_no_session() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter=write"], None).await;
    let keyed =
        |caller, name| atomic(&secured, caller, &[add(name)]).header("Quorate-Idempotency-Key", "order 7");
    let first = answer(keyed("ada", "a")).await;
    assert_eq!(first.1[0]["value"], 1);
    assert_eq!(answer(keyed("ada", "a").header("Quorate-Copies", "all")).await, first);
    assert_eq!(verdict(keyed("ada", "b")).await, json!([422, "idempotency_key_reused", null]));
    assert_eq!(answer(keyed("admin", "a")).await.1[0]["value"], 2);
}

#[tokio::test]
async fn an_idempotency_key_that_would_not_protect_is_refused() {
    let plain = Secured::plain(|builder| builder).await;
    let post = |path: &str, body: Value| plain.request("", "POST", path).body(body.to_string());
    for (request, key, status) in [
        (post("/v1/batch", json!([add("a")])), "k", 400),
        (atomic(&plain, "", &[add("a")]), "", 400),
        (atomic(&plain, "", &[add("a")]), "é", 400),
        (atomic(&plain, "", &[add("a")]), &"k".repeat(257), 400),
    ] {
        assert_eq!(answer(request.header("Quorate-Idempotency-Key", key)).await.0, status, "{key}");
    }
    assert_eq!(plain.get("", "/v1/counter/get?name=a").await.1["value"], 0);
}
