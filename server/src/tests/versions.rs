//! A cluster whose version is too old to serve clients.

use super::redis::codes;
use super::*;

async fn at_version(version: u32) -> Secured {
    Secured::with_versions(|versions| versions.cluster = version, |builder| builder).await
}

#[tokio::test]
async fn an_old_cluster_accepts_only_what_leads_to_finalize() {
    for version in 2..6 {
        let old = at_version(version).await.with_admin().await;
        for (method, path, body) in [
            ("POST", "counter/add", json!({ "amount": 1 })),
            ("POST", "batch", json!([{ "counter": { "add": { "amount": 1 } } }])),
            ("POST", "sessions", json!({})),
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
    }
}

#[tokio::test]
async fn redis_clients_wait_for_finalize_too() {
    let address = std::cell::OnceCell::new();
    // The port is chosen just before it is bound: another server starts first, and could take it.
    let listen = |builder: crate::Builder| builder.redis(address.get_or_init(free_address));
    let old = Secured::with_versions(|versions| versions.cluster = 5, listen).await;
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
    let old = at_version(5).await;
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
    for version in [2, 5] {
        let old = at_version(version).await.below_reserve(|builder| builder).await;
        old.post("", "/v1/cluster/finalize", json!({})).await;
        old.post("", "/v1/counter/delete", json!({ "name": "a" })).await;
    }
}
