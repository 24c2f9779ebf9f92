//! The permissions for locks, keys and limits, and the short names of these services.

use quorate_service::{Context, QueryContext, Refusal, Service, Tables, View};
use quorate_services::limits::Limits;
use serde::{Deserialize, Serialize};

use super::waits::topics_until;
use super::*;

/// Starts a server on which `ada` may use the names that begin with `a/`.
async fn with_a_prefix() -> Secured {
    let secured = Secured::start(|builder| coordinating(builder).service(Limits)).await;
    let allow = ["locks:a/*=write", "limits:a/*=write", "register:a/*=write"];
    let create = json!({ "create": { "name": "ada", "hash": Hash(hash("ada")), "allow": allow } });
    secured.post("admin", "/v1/cluster/tokens", create).await;
    secured
}

#[tokio::test]
async fn each_request_needs_the_permission_for_its_name() {
    let secured = with_a_prefix().await;
    let lease =
        secured.post("ada", "/v1/locks/create_lease", json!({ "ttl_ms": 60_000 })).await["lease"].clone();
    for (name, wanted) in [("a/x", 200), ("b/x", 403)] {
        for (path, body) in [
            ("locks/acquire", json!({ "name": name, "lease": lease })),
            ("locks/enqueue", json!({ "name": name, "lease": lease })),
            ("locks/collect", json!({ "name": name, "lease": lease })),
            ("limits/reset", json!({ "name": name })),
            ("locks/release", json!({ "name": name, "token": 1 })),
            ("locks/cancel", json!({ "name": name, "lease": lease })),
            ("limits/take", json!({ "name": name, "rate": 9, "per_ms": 1000 })),
            ("keys/set", json!({ "register": name, "value": "x", "lease": lease })),
            ("keys/append", json!({ "register": name, "value": "x" })),
            ("keys/expire", json!({ "register": name, "ttl_ms": 60_000 })),
            ("keys/persist", json!({ "register": name })),
            ("keys/get", json!({ "register": name })),
            ("keys/delete", json!({ "register": name })),
            ("keys/transaction", json!({ "else": [{ "get": { "register": name } }] })),
        ] {
            let answer = secured.ask("ada", "POST", &format!("/v1/{path}"), body).await;
            assert_eq!(answer.0, wanted, "{path} of {name}: {answer:?}");
        }
        for query in [
            &*format!("locks/claim?lease={lease}&name"),
            &*format!("locks/lease_locks?lease={lease}&prefix"),
            &*format!("locks/lease_registers?lease={lease}&prefix"),
            "locks/leader?name",
            "locks/show?name",
            "locks/list?prefix",
            "limits/get?name",
            "keys/get?register",
            "keys/ttl?register",
        ] {
            let answer = secured.get("ada", &format!("/v1/{query}={name}")).await;
            assert_eq!(answer.0, wanted, "{query}={name}: {answer:?}");
        }
    }
    for path in [
        "locks/list",
        "keys/get?counter=a/x",
        "watch?service=locks&prefix=a",
        "watch?service=limits&topic=b/x",
    ] {
        assert_eq!(secured.get("ada", &format!("/v1/{path}")).await.0, 403, "{path}");
    }
}

#[tokio::test]
async fn watches_and_the_log_show_no_other_name() {
    let secured = with_a_prefix().await;
    for name in ["b/hidden", "a/shown"] {
        secured.acquire("admin", name).await;
        secured.post("admin", "/v1/limits/take", json!({ "name": name, "rate": 9, "per_ms": 1000 })).await;
        secured.post("admin", "/v1/keys/set", json!({ "register": name, "value": "x" })).await;
    }
    let both =
        json!({ "then": [{ "get": { "register": "a/shown" } }, { "get": { "register": "b/hidden" } }] });
    secured.post("admin", "/v1/keys/transaction", both).await;
    for service in ["locks", "limits", "register"] {
        let path = format!("/v1/watch?service={service}&from=0");
        let mut watch = secured.request("ada", "GET", &path).send().await.unwrap();
        assert_eq!(topics_until(&mut watch, "a/shown").await, ["a/shown"], "{service}");
    }
    let log = secured.get("ada", "/v1/log").await.1.to_string();
    assert_eq!((log.matches("a/shown").count(), log.matches("b/hidden").count()), (3, 0), "{log}");
}

#[tokio::test]
async fn a_transaction_needs_the_permission_for_each_key_and_the_log_hides_it_from_others() {
    let secured = Secured::start(coordinating).await;
    secured.create("ada", &["counter:a*=write", "counter:b*=read", "quorate-keys=write"], None).await;
    secured.create("bob", &["counter:b*=read", "quorate-keys=read"], None).await;
    let token = secured.acquire("admin", "x").await;
    let run = async |condition: &str, changed: &[&str]| {
        let then: Vec<_> =
            changed.iter().map(|name| json!({ "add": { "counter": name, "amount": 1 } })).collect();
        let body = json!({ "if": [{ "absent": { "counter": condition } }], "then": then }).to_string();
        let request = secured.request("ada", "POST", "/v1/keys/transaction").header("Quorate-Fence", token);
        answer(request.body(body)).await.0
    };
    assert_eq!(
        [run("c", &["a"]).await, run("b", &["b", "a"]).await, run("b", &["a"]).await],
        [403, 403, 200]
    );
    assert_eq!(secured.get("ada", "/v1/keys/get?counter=c").await.0, 403);
    let fences = async |caller: &str| {
        let log = secured.get(caller, "/v1/log").await.1;
        Value::from_iter(
            log["deltas"].as_array().unwrap().iter().filter_map(|delta| delta.get("fence").cloned()),
        )
    };
    assert_eq!([fences("ada").await, fences("bob").await], [json!([token]), json!([])]);
}

#[tokio::test]
async fn a_forced_release_needs_an_administrator_and_is_audited() {
    let secured = Secured::start(coordinating).await;
    let create = async |name: &str, allow: &str| {
        let create = json!({ "create": { "name": name, "hash": Hash(hash(name)), "allow": [allow] } });
        secured.ask("admin", "POST", "/v1/cluster/tokens", create).await.0
    };
    assert_eq!([create("ada", "locks=write").await, create("ops", "locks:x*=admin").await], [200, 200]);
    assert_eq!(create("bob", "keys=write").await, 400, "it would permit nothing");
    secured.acquire("ada", "x").await;
    let force = json!({ "name": "x" });
    assert_eq!(secured.ask("ada", "POST", "/v1/locks/force_release", force.clone()).await.0, 403);
    let batch = secured.post("ops", "/v1/batch", json!([{ "locks": { "force_release": force } }])).await;
    assert_eq!(batch[0]["released"], 1, "{batch}");
    let audit = secured.get("admin", "/v1/cluster/audit").await.1;
    let forced = audit["acts"].as_array().unwrap().iter().filter(|act| act["act"] == "force_release");
    let forced: Value = forced.map(|act| json!([act["by"], act["subject"]])).collect();
    assert_eq!(forced, json!([["ops", "x"]]));
}

#[tokio::test]
async fn all_leases_need_the_whole_service_and_a_forced_revocation_is_audited() {
    let secured = with_a_prefix().await;
    secured.create("bob", &["quorate-locks=write", "quorate-locks:a/*=admin"], None).await;
    let lease =
        secured.post("ada", "/v1/locks/create_lease", json!({ "ttl_ms": 600_000 })).await["lease"].clone();
    let (counters, revoke) = (format!("/v1/locks/lease_counters?lease={lease}"), json!({ "lease": lease }));
    for (caller, wanted) in [("ada", [403; 3]), ("bob", [200, 403, 403]), ("admin", [200; 3])] {
        let statuses = [
            secured.get(caller, "/v1/locks/leases").await.0,
            secured.get(caller, &counters).await.0,
            secured.ask(caller, "POST", "/v1/locks/force_revoke", revoke.clone()).await.0,
        ];
        assert_eq!(statuses, wanted, "{caller}");
    }
    let audit = secured.get("admin", "/v1/cluster/audit").await.1;
    let forced = audit["acts"].as_array().unwrap().iter().filter(|act| act["act"] == "force_revoke");
    let forced: Value = forced.map(|act| json!([act["by"], act["subject"]])).collect();
    assert_eq!(forced, json!([["admin", format!("$lease/{lease}")]]));
}

/// A user's service with the short name of ours, and with a field that long polls have too.
struct OwnLocks;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Echo {
    Echo { wait_ms: u64 },
}

impl Service for OwnLocks {
    const NAME: &'static str = "locks";
    type Command = Echo;
    type Reply = u64;
    type Query = Echo;
    type Answer = u64;

    fn apply(
        &self,
        _: &mut Tables<'_>,
        _: &mut Context<'_>,
        Echo::Echo { wait_ms }: Echo,
    ) -> Result<u64, Refusal> {
        Ok(wait_ms)
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, Echo::Echo { wait_ms }: Echo) -> Result<u64, Refusal> {
        Ok(wait_ms)
    }
}

#[tokio::test]
async fn a_users_service_keeps_its_name_its_permissions_and_its_fields() {
    let secured = Secured::start(|builder| coordinating(builder).service(OwnLocks)).await;
    let create = json!({ "create": { "name": "ada", "hash": Hash(hash("ada")), "allow": ["locks=write"] } });
    secured.post("admin", "/v1/cluster/tokens", create).await;
    assert_eq!(secured.post("ada", "/v1/locks/echo", json!({ "wait_ms": 5 })).await["value"], 5);
    assert_eq!(secured.get("ada", "/v1/locks/echo?wait_ms=999999").await.1["value"], 999_999);
    for (caller, wanted) in [("ada", 403), ("admin", 200)] {
        let acquired = secured.ask(caller, "POST", "/v1/quorate-locks/acquire", json!({ "name": "x" })).await;
        assert_eq!(acquired.0, wanted, "{acquired:?}");
    }
}
