//! A server below its disk reserve.

use super::redis::codes;
use super::*;

impl Secured {
    /// Restarts the server with a reserve that no disk has.
    pub(super) async fn below_reserve(
        self,
        configure: impl FnOnce(crate::Builder) -> crate::Builder,
    ) -> Self {
        let Self { server, http, dir } = self;
        server.shutdown(PATIENCE).await.unwrap();
        let bound = configure(builder("S1", &dir)).disk_reserve(1 << 60).bind().await.unwrap();
        let server = bound.start().await.unwrap();
        // A server with old data is not ready before `finalize`.
        until("the server leads", async || server.node().is_in_sync()).await;
        Self { server, http, dir }
    }
}

#[tokio::test]
async fn below_the_reserve_http_clients_delete_renew_and_administer() {
    let secured = Secured::plain(coordinating).await;
    let claim = secured.post("", "/v1/locks/acquire", json!({ "name": "x", "ttl_ms": 600_000 })).await;
    secured.add("", "a").await;
    let secured = secured.below_reserve(coordinating).await;
    secured.post("", "/v1/locks/renew_lease", json!({ "lease": claim["lease"] })).await;
    assert_eq!(secured.get("", "/v1/cluster").await.1["settled"], false);
    let authority = Authority { certificates: vec![vec![1]], sealed_key: vec![2] };
    secured.propose(AccessCommand::SetAuthority(authority)).await;
    secured.create("admin", &["*=admin"], None).await;
    let delete = json!({ "counter": { "delete": { "name": "a" } } });
    let add = json!({ "counter": { "add": { "name": "a", "amount": 1 } } });
    let (remove, set) =
        (json!({ "delete": { "counter": "a" } }), json!({ "set": { "counter": "a", "value": 1 } }));
    for (path, body, status) in [
        ("keys/expire", json!({ "counter": "a", "ttl_ms": 60_000 }), 200),
        ("counter/delete", json!({ "name": "a" }), 200),
        ("register/delete", json!({ "name": "a" }), 200),
        ("keys/delete", json!({ "register": "a" }), 200),
        ("keys/transaction", json!({ "then": [remove] }), 200),
        ("keys/transaction", json!({ "then": [remove], "else": [set] }), 507),
        ("batch", json!([delete, delete]), 200),
        ("batch", json!([delete, add]), 507),
        ("locks/force_release", json!({ "name": "x" }), 200),
        ("cluster/settings", json!({ "max-state-size": "1GiB" }), 200),
        ("cluster/authority", json!({ "replace": "begin" }), 409),
    ] {
        let answer = secured.ask("admin", "POST", &format!("/v1/{path}"), body).await;
        assert_eq!(answer.0, status, "{path}: {answer:?}");
    }
    // Clients combine the commands of independent callers.
    let session = secured.post("admin", "/v1/sessions", json!({})).await["session"].to_string();
    let request = secured
        .request("admin", "POST", "/v1/batch")
        .header("Quorate-Session", session)
        .header("Quorate-Sequence", "1-2");
    let (_, items) = answer(request.body(json!([add, delete]).to_string())).await;
    assert!(items[0]["refused"]["code"] == "disk_full" && items[1]["revision"].is_u64(), "{items}");
}

#[tokio::test]
async fn below_the_reserve_only_a_limited_number_of_claims_pass() {
    let plain = Secured::plain(coordinating).await.below_reserve(coordinating).await;
    let token = plain.acquire("", "x").await;
    let claims = vec![json!({ "locks": { "acquire": { "name": "x" } } }); 2_500];
    for status in [200, 200, 200, 200, 507] {
        assert_eq!(plain.ask("", "POST", "/v1/batch", json!(claims)).await.0, status);
    }
    plain.post("", "/v1/locks/release", json!({ "name": "x", "token": token })).await;
}

#[tokio::test]
async fn below_the_reserve_redis_clients_delete_and_renew() {
    let address = free_address();
    let plain = Secured::plain(|builder| coordinating(builder).redis_listen(&address)).await;
    assert_eq!(codes(&address, "", "MSET a 1 b 1 c 1 d 1 lock me").await, "+OK");
    let address = free_address();
    let _plain = plain.below_reserve(|builder| coordinating(builder).redis_listen(&address)).await;
    for (requests, replies) in [
        ("DEL a", ":1"),
        ("SET e 1; UNLINK b; INCR e; EXPIRE c 600", "-ERR :1 -ERR :1"),
        ("MULTI; EXISTS c; DEL c; EXEC", "+OK +QUEUED +QUEUED *2 :1 :1"),
        ("MULTI; DEL d; INCR e; EXEC", "+OK +QUEUED +QUEUED -ERR"),
        ("SET lock me IFEQ me EX 600; SET lock you IFEQ me", "+OK -ERR"),
        #[cfg(feature = "scripts")]
        (r#"EVAL "return redis.call('expire',KEYS[1],900)" 1 lock"#, ":1"),
        #[cfg(feature = "scripts")]
        (r#"EVAL "return redis.call('append',KEYS[1],'x')" 1 lock"#, "-ERR"),
        #[cfg(feature = "scripts")]
        (r#"EVAL "return redis.call('del',KEYS[1])" 1 lock"#, ":1"),
        #[cfg(feature = "scripts")]
        (
            r#"EVAL "return redis.call('incr','e')" 0; EVAL "return redis.call('expire','d',900)" 0"#,
            "-ERR :1",
        ),
        ("EXISTS d e; FLUSHALL; DBSIZE", ":1 +OK :0"),
    ] {
        assert_eq!(codes(&address, "", requests).await, replies, "{requests}");
    }
}
