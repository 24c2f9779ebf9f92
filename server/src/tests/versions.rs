//! A cluster whose version is too old to serve clients.

use quorate_machine::delta::DeltaResult;

use super::redis::codes;
use super::*;

async fn at_version(version: u32) -> Secured {
    Secured::with_versions(|versions| versions.cluster = version, |builder| builder).await
}

#[tokio::test]
async fn an_old_cluster_accepts_only_what_leads_to_finalize() {
    for version in 2..7 {
        let old = at_version(version).await.with_admin().await;
        for (method, path, body) in [
            ("POST", "counter/add", json!({ "amount": 1 })),
            ("POST", "batch", json!([{ "counter": { "add": { "amount": 1 } } }])),
            ("POST", "sessions", json!({})),
            ("POST", "import", json!({ "keys": [] })),
            ("GET", "counter/get", Value::Null),
            ("GET", "counter/get?read=stale", Value::Null),
            ("POST", "cluster/settings", json!({ "backup-schedule": "never" })),
        ] {
            let (status, problem) = old.ask("admin", method, &format!("/v1/{path}"), body).await;
            assert_eq!((status, &problem["code"]), (503, &json!("not_ready")), "{path}: {problem}");
            assert!(detail(&problem).contains("quorate cluster upgrade finalize"), "{problem}");
        }
        for path in ["status", "cluster", "cluster/version", "cluster/whoami"] {
            assert_eq!(old.get("admin", &format!("/v1/{path}")).await.0, 200, "{path}");
        }
        assert_eq!(old.get("", "/readyz").await.0, 503);
        assert_eq!(old.get("admin", "/v1/cluster").await.1["servers"][0]["ready"], false);
        let overview = old.get("admin", "/v1/cluster/overview").await.1;
        assert!(
            overview["writable"] == false && overview["findings"][0]["code"] == "not_finalized",
            "{overview}"
        );
        let login = json!({ "create": { "name": "login", "hash": "0".repeat(64), "allow": ["*=admin"] } });
        old.post("admin", "/v1/cluster/tokens", login).await;
        old.post("admin", "/v1/cluster/settings", json!({ "checkpoint-interval": "5s" })).await;
        let backups = tempfile::tempdir().unwrap();
        old.post("admin", "/v1/cluster/backups", json!({ "to": backups.path() })).await;
        old.post("admin", "/v1/cluster/finalize", json!({})).await;
        assert_eq!(old.add("admin", "a").await.0, 200);
        assert!(old.server.is_ready());
    }
}

#[tokio::test]
async fn redis_clients_wait_for_finalize_too() {
    let address = std::cell::OnceCell::new();
    // The port is chosen just before it is bound: another server starts first, and could take it.
    let listen = |builder: crate::Builder| builder.redis(address.get_or_init(free_address));
    let old = Secured::with_versions(|versions| versions.cluster = 6, listen).await;
    let address = address.into_inner().unwrap();
    for request in ["INCR n", "GET n"] {
        assert_eq!(codes(&address, "", request).await, "-LOADING");
    }
    old.post("", "/v1/cluster/finalize", json!({})).await;
    assert_eq!(codes(&address, "", "INCR n").await, ":1");
}

/// Otherwise leases would end although nobody can renew them.
#[tokio::test]
async fn the_uptime_stands_until_finalize() {
    let old = at_version(6).await;
    let uptime_after_a_pause = async || {
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        old.post("", "/v1/cluster/settings", json!({ "restart": "never" })).await;
        old.server.node().state().read(|reader| reader.uptime()).unwrap()
    };
    let first = uptime_after_a_pause().await;
    assert_eq!(uptime_after_a_pause().await, first);
    old.post("", "/v1/cluster/finalize", json!({})).await;
    tokio::time::timeout(PATIENCE, async { while uptime_after_a_pause().await == first {} }).await.unwrap();
}

/// No client can delete anything before it.
#[tokio::test]
async fn finalize_passes_a_low_disk() {
    for version in [2, 6] {
        let old = at_version(version).await.below_reserve(|builder| builder).await;
        old.post("", "/v1/cluster/finalize", json!({})).await;
        old.post("", "/v1/counter/delete", json!({ "name": "a" })).await;
    }
}

/// A server with all services, at what release 0.6.0 has finalized.
async fn left_by_0_6_0() -> Secured {
    let version_6 = |versions: &mut Versions| {
        *versions = Versions { cluster: 6, ..crate::built_in_services().versions().clone() };
        versions.services.remove("quorate-kv");
    };
    Secured::with_versions(version_6, kv::all).await
}

/// Logs a command, as an earlier release has done for its clients.
async fn log(old: &Secured, service: &str, name: &str, fields: &Value) {
    let node = old.server.node();
    let service = node.state().registry().resolve(service).unwrap();
    let body = service.command_from_json(name, fields.to_string().as_bytes()).unwrap();
    let outcome =
        node.propose(Command::sessionless(service.name(), body), crate::pipeline::deadline()).await.unwrap();
    assert!(matches!(outcome.result, DeltaResult::Reply(_)), "{outcome:?}");
}

#[tokio::test]
async fn a_wait_ignores_the_old_events_of_a_key_without_a_revision() {
    let old = left_by_0_6_0().await;
    log(&old, "register", "set", &json!({ "name": "k", "text": "x" })).await;
    old.post("", "/v1/cluster/finalize", json!({})).await;
    let since = old.get("", "/v1/kv/get?key=k").await.1["mod_revision"].take();
    assert_eq!(old.get("", &format!("/v1/kv/changes?key=k&since={since}")).await.1["keys"], json!([]));
}

#[tokio::test]
async fn a_job_that_was_cancelled_before_finalize_frees_its_key_after_it() {
    let old = left_by_0_6_0().await;
    let job = json!({ "payload": "x", "unique": "a" });
    log(&old, "queues", "submit", &job).await;
    log(&old, "jobs", "cancel", &json!({ "id": 1 })).await;
    // At version 6, the key stays, so this creates no job.
    log(&old, "queues", "submit", &job).await;
    old.post("", "/v1/cluster/finalize", json!({})).await;
    let second = old.post("", "/v1/queues/submit", job).await;
    assert_eq!([&second["id"], &second["created"]], [&json!(2), &json!(true)]);
}
