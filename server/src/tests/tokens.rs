//! Updates of tokens, and what outlives each change of a token.

use super::*;

impl Secured {
    async fn update(&self, name: &str, allow: &[&str]) -> (u16, Value) {
        self.ask("admin", "POST", "/v1/cluster/permissions", json!({ "name": name, "allow": allow })).await
    }

    /// Returns the status, the counter's value, and whether the response is a replay.
    async fn order(&self, caller: &str, header: &str, amount: i64) -> Value {
        let request = self.request(caller, "POST", "/v1/counter/add").header(header, "order-7");
        let response =
            request.body(json!({ "name": "seats", "amount": amount }).to_string()).send().await.unwrap();
        let status = response.status().as_u16();
        let is_replay = response.headers().contains_key("idempotent-replayed");
        json!([status, response.json::<Value>().await.unwrap()["value"], is_replay])
    }
}

#[tokio::test]
async fn an_update_applies_to_the_next_request_and_to_open_watches() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter:a*=write"], None).await;
    let mut watch = secured.request("ada", "GET", "/v1/watch?service=counter&prefix=a").send().await.unwrap();
    assert_eq!([secured.add("ada", "a").await.0, secured.add("ada", "b").await.0], [200, 403]);
    assert_eq!(secured.update("ada", &["counter:b*=write"]).await.0, 200);
    assert_eq!([secured.add("ada", "a").await.0, secured.add("ada", "b").await.0], [403, 200]);

    secured.add("admin", "after").await;
    let mut seen = String::new();
    while let Ok(Some(chunk)) = watch.chunk().await {
        seen += &String::from_utf8_lossy(&chunk);
    }
    assert!(!seen.contains("after"), "{seen}");
    assert!(secured.get("admin", "/v1/cluster/audit").await.1.to_string().contains("update_token"));
}

#[tokio::test]
async fn a_command_that_waited_is_checked_against_the_new_permissions() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter=write"], None).await;
    let pipeline = Pipeline::new(secured.server.node().clone(), Hooked::default());
    let caller = Caller::Token(hash("ada"));
    let before = pipeline.identify(&caller).await.unwrap();
    secured.update("ada", &["counter:b*=write"]).await;
    for (name, is_applied) in [("a", false), ("b", true)] {
        let counter = secured.server.node().state().registry().get("counter").unwrap();
        let body =
            counter.command_from_json("add", json!({ "name": name, "amount": 1 }).to_string().as_bytes());
        let commands = vec![quorate_machine::delta::Command::sessionless("counter", body.unwrap())];
        let result = pipeline.run(&caller, &before, commands, crate::pipeline::Rejects::Command).await;
        assert_eq!(result.is_ok(), is_applied, "{name}");
    }
}

#[tokio::test]
async fn a_bad_update_changes_nothing() {
    let secured = Secured::start(|builder| builder).await;
    assert_eq!(secured.update("admin", &["counter=write"]).await.1["refusal"], "last_admin");
    assert_eq!(secured.update("nobody", &["counter=write"]).await.0, 404);
    for allow in [&[][..], &["nothing=write"], &["counter"]] {
        assert_eq!(secured.update("admin", allow).await.0, 400, "{allow:?}");
    }
    secured.create("ops", &["cluster=admin"], None).await;
    let create = json!({ "create_server": { "hash": Hash(hash("join")), "uses": 1, "ttl_ms": 3_600_000 } });
    secured.post("ops", "/v1/cluster/tokens", create).await;
    assert_eq!(secured.update("ops", &["cluster=read"]).await.0, 200);
    assert_eq!(secured.get("admin", "/v1/cluster/join-tokens").await.1["join_tokens"], json!([]));
}

#[tokio::test]
async fn schedules_and_idempotency_keys_outlive_an_update_but_not_a_revocation() {
    let secured = Secured::start(queueing).await;
    secured.create("ada", &["counter=write", "jobs=write"], None).await;
    for queue in ["a", "b"] {
        let job = json!({ "queue": queue, "payload": "" });
        let schedule = json!({ "name": queue, "timing": { "every_ms": 3_600_000 }, "job": job });
        secured.post("ada", "/v1/schedules/add", schedule).await;
    }
    assert_eq!(secured.order("ada", "Idempotency-Key", 1).await, json!([200, 1, false]));

    let (_, updated) = secured.update("ada", &["counter=write", "jobs:a*=write"]).await;
    assert_eq!(updated["stopped_schedules"], json!(["b"]));
    let listed = async || secured.get("admin", "/v1/schedules/list").await.1["schedules"].take();
    until("b is paused", async || listed().await[1]["paused"] == true).await;
    assert_eq!(listed().await[0]["paused"], false);
    assert_eq!(secured.order("ada", "Idempotency-Key", 1).await, json!([200, 1, true]));

    let revoked = secured.post("admin", "/v1/cluster/tokens", json!({ "revoke": { "name": "ada" } })).await;
    assert_eq!(revoked["stopped_schedules"], json!(["a"]));
    secured.create("ada", &["counter=write"], None).await;
    assert_eq!(secured.order("ada", "Idempotency-Key", 1).await, json!([200, 2, false]));
}

#[tokio::test]
async fn both_headers_name_the_same_idempotency_key_wherever_it_can_apply() {
    let plain = Secured::plain(|builder| builder).await;
    assert_eq!(plain.order("", "Idempotency-Key", 1).await, json!([200, 1, false]));
    assert_eq!(plain.order("", "Quorate-Idempotency-Key", 1).await, json!([200, 1, true]));
    assert_eq!(plain.order("", "Idempotency-Key", 2).await, json!([422, null, false]));

    let items = json!([{ "counter": { "add": { "name": "batch", "amount": 1 } } }]);
    for (is_atomic, value) in [("true", json!(1)), ("false", Value::Null)] {
        for _ in 0..2 {
            let request = plain.request("", "POST", "/v1/batch").header("Quorate-Atomic", is_atomic);
            let (_, replies) =
                answer(request.header("Idempotency-Key", "\"b\"").body(items.to_string())).await;
            assert_eq!(replies[0]["value"], value);
        }
    }

    let take = json!({ "name": "seat", "expect": "ada", "text": "bob" }).to_string();
    let request = || plain.request("", "POST", "/v1/register/compare_and_set").body(take.clone());
    assert_eq!(answer(request().header("Idempotency-Key", "c")).await, answer(request()).await, "a refusal");
}
