//! `GET /v1/kv/changes`, and the permissions of open watches.

use std::collections::BTreeMap;

use super::*;

async fn set(secured: &Secured, key: &str, value: impl serde::Serialize) -> u64 {
    let written = secured.post("admin", "/v1/kv/set", json!({ "key": key, "value": value })).await;
    written["revision"].as_u64().unwrap()
}

/// Sets the keys `k000`… to a text of this length.
async fn fill(secured: &Secured, keys: usize, length: usize, round: usize) {
    let value = format!("{round:x>length$}");
    for first in (0..keys).step_by(500) {
        let set = |key| json!({ "kv": { "set": { "key": format!("k{key:04}"), "value": value } } });
        secured.post("admin", "/v1/batch", (first..keys.min(first + 500)).map(set).collect()).await;
    }
}

async fn changes(secured: &Secured, params: &str) -> Value {
    let (status, answer) = secured.get("admin", &format!("/v1/kv/changes?{params}")).await;
    assert_eq!(status, 200, "{answer}");
    answer
}

fn values(answer: &Value) -> BTreeMap<&str, &Value> {
    answer["keys"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| (row["key"].as_str().unwrap(), &row["value"]))
        .collect()
}

#[tokio::test]
async fn a_later_part_corrects_the_keys_that_were_sent() {
    let secured = Secured::start(coordinating).await;
    fill(&secured, 1_200, 1, 0).await;
    let first = changes(&secured, "prefix=k").await;
    assert!(first["all"] == true && values(&first).len() < 1_200);

    secured.post("admin", "/v1/kv/delete", json!({ "key": "k0000" })).await;
    set(&secured, "k0001", "new").await;
    set(&secured, "k1199", "new").await;
    let revision = set(&secured, "other", "new").await;
    let second = changes(&secured, &format!("prefix=k&cursor={}", first["next"].as_str().unwrap())).await;
    assert_eq!(
        [&second["all"], &second["next"], &second["revision"]],
        [&json!(false), &json!(null), &json!(revision)]
    );
    let rest = values(&second);
    assert_eq!([rest["k0000"], rest["k0001"], rest["k1199"]], [&json!(null), &json!("new"), &json!("new")]);
    assert_eq!(values(&first).len() + rest.len(), 1_202);

    let after = changes(&secured, "prefix=k&after=k1197").await;
    assert_eq!(Vec::from_iter(values(&after).into_keys()), ["k1198", "k1199"]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_catches_up_gets_an_error() {
    let [server, ..] = &simulated::start_within(
        [quorate_storage::ram::Memory::of(256 << 20); 3],
        quorate_storage::task::Blocking::Inline,
        kv::all,
    )
    .await;
    // Together, the keys exceed the answer of so small a server.
    let write = async |round: usize| {
        for key in 10..24 {
            server
                .post(
                    "kv/set",
                    &json!({ "key": format!("k{key}"), "value": format!("{round:x>60000}").repeat(4) }),
                )
                .await;
        }
    };
    let mut position =
        format!("since={}", server.post("kv/set", &json!({ "key": "k", "value": 1 })).await["revision"]);
    for round in 0..100 {
        write(round).await;
        let (status, text) = server.ask(&format!("GET /v1/kv/changes?{position}"), "").await;
        let answer: Value = text.parse().unwrap();
        if status != 200 {
            return assert_eq!((status, &answer["refusal"]), (409, &json!("too_fast")));
        }
        position = format!("cursor={}", answer["next"].as_str().expect("more keys"));
    }
    panic!("the client is still reading");
}

#[tokio::test(start_paused = true)]
async fn a_key_is_gone_although_its_removal_is_far_behind() {
    let [server, ..] = &simulated::start(quorate_storage::task::Blocking::Inline, kv::all).await;
    let set = |key: String, ttl_ms| json!({ "kv": { "set": { "key": key, "value": 1, "ttl_ms": ttl_ms } } });
    for batch in 0..10 {
        server.post("batch", &(0..4_000).map(|key| set(format!("{batch}/{key}"), 60_000)).collect()).await;
    }
    let since = server.post("batch", &json!([set("leader".to_owned(), 60_001)])).await[0]["revision"].take();
    tokio::time::sleep(Duration::from_secs(59)).await;
    // The removal then leaves most of the time to clients.
    let write = async {
        loop {
            server.post("kv/set", &json!({ "key": "busy", "value": 1 })).await;
        }
    };
    let ask =
        async |path: String| server.ask(&format!("GET /v1/{path}"), "").await.1.parse::<Value>().unwrap();
    let read = async {
        tokio::time::sleep(Duration::from_millis(1_002)).await;
        let events = ask(format!("kv/changes?prefix=leader&since={since}")).await;
        assert_eq!([&events["all"], &events["keys"]], [&json!(true), &json!([])]);
        assert!(ask(format!("kv/changes?key=leader&since={since}")).await["keys"][0]["key"] == "leader");
    };
    tokio::select! {
        () = write => {}
        () = read => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_has_no_key_of_a_lease_that_has_ended_between_its_parts() {
    let [server, ..] = &simulated::start(quorate_storage::task::Blocking::Inline, kv::all).await;
    let lease = server.post("locks/create_lease", &json!({ "ttl_ms": 600_000 })).await["lease"].take();
    let set = |key: String| json!({ "kv": { "set": { "key": key, "value": 1, "lease": lease } } });
    for batch in 0..3 {
        server.post("batch", &(0..3_000).map(|key| set(format!("{batch}/{key}"))).collect()).await;
    }
    let mut listed = BTreeMap::new();
    let mut position = Some("since=0".to_owned());
    while let Some(params) = position {
        let (_, text) = server.ask(&format!("GET /v1/kv/changes?prefix=2/&{params}"), "").await;
        let answer: Value = text.parse().unwrap();
        if answer["all"] == true {
            listed.clear();
        }
        listed.extend(values(&answer).into_iter().map(|(key, value)| (key.to_owned(), value.clone())));
        if params == "since=0" {
            server.post("locks/revoke_lease", &json!({ "lease": lease })).await;
        }
        position = answer["next"].as_str().map(|next| format!("cursor={next}"));
    }
    assert_eq!(listed.values().filter(|value| !value.is_null()).count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_successor_never_arrives_without_the_expiry_of_its_predecessor() {
    let [server, ..] = &simulated::start(quorate_storage::task::Blocking::Inline, kv::all).await;
    let lease = server.post("locks/create_lease", &json!({ "ttl_ms": 600_000 })).await["lease"].take();
    for expiry in [json!({ "ttl_ms": 333 }), json!({ "lease": lease })] {
        let mut old = json!({ "key": "p/old", "value": "x" });
        old.as_object_mut().unwrap().extend(expiry.as_object().unwrap().clone());
        let since = server.post("kv/set", &old).await["revision"].take();
        if expiry["lease"] == lease {
            server.post("locks/revoke_lease", &json!({ "lease": lease })).await;
        }
        let succeed = json!({
            "if": [{ "absent": { "key": "p/old" } }],
            "then": [{ "set": { "key": "p/new", "value": since } }],
        });
        while server.post("keys/transaction", &succeed).await["succeeded"] == false {}
        let (_, text) = server.ask(&format!("GET /v1/kv/changes?prefix=p/&since={since}"), "").await;
        let answer: Value = text.parse().unwrap();
        assert_eq!(values(&answer).get("p/old"), Some(&&json!(null)), "{expiry}: {answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn catching_up_costs_no_more_than_the_keys() {
    let memory = [quorate_storage::ram::Memory::of(256 << 20); 3];
    let [server, ..] =
        &simulated::start_within(memory, quorate_storage::task::Blocking::Inline, kv::all).await;
    let since = server.post("kv/set", &json!({ "key": "other", "value": 1 })).await["revision"].take();
    for (round, key) in (0..5).flat_map(|round| (0..8).map(move |key| (round, key))) {
        let value = format!("{round:x>60000}").repeat(4);
        server.post("kv/set", &json!({ "key": format!("k{key}"), "value": value })).await;
    }
    let mut position = Some(format!("since={since}"));
    let mut sent = 0;
    while let Some(params) = position {
        let answer: Value =
            server.ask(&format!("GET /v1/kv/changes?prefix=k&{params}"), "").await.1.parse().unwrap();
        sent += values(&answer).len();
        position = answer["next"].as_str().map(|next| format!("cursor={next}"));
    }
    assert_eq!(sent, 8);
}

#[tokio::test]
async fn bad_parameters_and_missing_permissions_are_refused() {
    let secured = Secured::start(coordinating).await;
    let long = format!("prefix={}", "x".repeat(1_025));
    let bad = [
        "since=999999",
        "since=-1",
        "cursor=x",
        "cursor=1:99:a",
        "since=1&cursor=1:1:a",
        "key=",
        "key=a&prefix=a",
        "limit=1",
    ];
    for params in bad.into_iter().chain([&*long]) {
        assert_eq!(secured.get("admin", &format!("/v1/kv/changes?{params}")).await.0, 400, "{params}");
    }
    secured.create("ada", &["counter:a*=read", "register:ab*=read"], None).await;
    for (params, status) in
        [("prefix=ab", 200), ("key=abc", 200), ("prefix=a", 403), ("key=b", 403), ("", 403)]
    {
        assert_eq!(secured.get("ada", &format!("/v1/kv/changes?{params}")).await.0, status, "{params}");
    }
}

async fn update(secured: &Secured, allow: &[&str]) {
    let allow = allow.iter().map(|grant| grant.parse().unwrap()).collect();
    secured.propose(AccessCommand::UpdateToken { name: "ada".to_owned(), allow }).await;
}

#[tokio::test]
async fn a_poll_fails_when_its_token_loses_a_permission() {
    let secured = Secured::start(coordinating).await;
    secured.create("ada", &["counter=read", "register=read"], None).await;
    let path = format!("/v1/kv/changes?since={}&wait_ms=60000", set(&secured, "payments", "on").await);
    let change = async {
        update(&secured, &["counter=read"]).await;
        set(&secured, "payments", "off").await;
    };
    assert_eq!(tokio::join!(secured.get("ada", &path), change).0.0, 403);
}

#[tokio::test]
async fn a_watch_that_hides_events_fails_when_it_would_hide_more() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter:a*=read"], None).await;
    let path = format!("/v1/watch?service=counter&from={}", secured.add("admin", "z").await.1["revision"]);
    let mut watch = secured.request("ada", "GET", &path).send().await.unwrap();

    update(&secured, &["counter:a*=read", "counter:b*=write"]).await;
    let seen = secured.add("admin", "b").await.1["revision"].take();
    assert_eq!(waits::topics_until(&mut watch, "b").await, ["b"], "a further permission ends no watch");

    update(&secured, &["counter:b*=read"]).await;
    for name in ["a", "b"] {
        secured.add("admin", name).await;
    }
    while let Some(chunk) = timeout(PATIENCE, watch.chunk()).await.unwrap().unwrap() {
        assert!(!String::from_utf8_lossy(&chunk).contains("event"), "it has skipped the event of a");
    }
    let resume = async |params: String| {
        secured
            .request("ada", "GET", &format!("/v1/watch?service=counter&{params}"))
            .send()
            .await
            .unwrap()
            .status()
    };
    assert_eq!(resume(format!("from={seen}")).await, 403);
    assert_eq!(resume(format!("from={seen}&prefix=b")).await, 200, "this one hides nothing");
    assert_eq!(resume(String::new()).await, 200);
}
