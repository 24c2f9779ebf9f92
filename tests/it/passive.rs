//! Passive mode, in which only the primary serves clients. `kills.rs` changes the mode under load.

use quorate_harness::{Cluster, ensure};
use serde_json::json;

/// Sets the mode, and waits until the answer to a stale read shows that `backup` knows it.
pub(crate) async fn set_mode(cluster: &Cluster, mode: &str, backup: &str) {
    let set = async || {
        let url = format!("{}/v1/cluster/settings", cluster.url(&cluster.primary().await));
        cluster.http.post(&url, &json!({ "mode": mode })).await?.if_final()
    };
    let set = cluster.until("a primary answers", set).await;
    assert_eq!((set.status, &set.json()["settings"]["mode"]), (200, &json!(mode)));
    let url = format!("{}/v1/counter/get?read=stale", cluster.url(backup));
    let status = if mode == "active" { 200 } else { 421 };
    let probe = async || ensure(cluster.http.get(&url).await?.status == status, &url);
    cluster.until(&format!("{backup} answers {status}"), probe).await;
}

#[tokio::test]
async fn a_follower_describes_the_api_without_a_majority() {
    let cluster = Cluster::start(3).await;
    let survivor = cluster.backup().await;
    set_mode(&cluster, "passive", &survivor).await;
    cluster.names().iter().filter(|name| **name != survivor).for_each(|name| cluster.kill9(name));
    let api = cluster.http.json(&format!("{}/v1/openapi.json", cluster.url(&survivor))).await.expect("JSON");
    assert_eq!(api["paths"]["/v1/counter/add"]["post"]["x-permission"], "counter=write");
}

#[tokio::test]
async fn in_passive_mode_a_backup_redirects_clients_to_the_primary() {
    let cluster = Cluster::start(3).await;
    let (primary, backup) = (cluster.primary().await, cluster.backup().await);
    let url = cluster.url(&backup);
    let session = cluster.http.session(&url, 60_000).await;
    set_mode(&cluster, "passive", &backup).await;

    let posts = [
        ("/v1/counter/add", json!({"amount": 1})),
        ("/v1/batch", json!([{"counter": {"add": {"amount": 1}}}])),
        ("/v1/sessions", json!({})),
        (&format!("/v1/sessions/{session}/keepalive"), json!({})),
    ];
    for (path, body) in posts {
        let reply = cluster.http.post(&format!("{url}{path}"), &body).await.expect("an answer");
        let problem = reply.json();
        assert_eq!((reply.status, reply.code().as_str()), (421, "not_primary"), "{path}: {problem}");
        assert_eq!(problem["primary"], cluster.url(&primary), "{path}");
        assert_eq!(problem["outcome"], "not_applied", "{path}");
    }
    for path in ["/v1/counter/get", "/v1/counter/get?read=stale", "/v1/counter/list", "/v1/watch"] {
        let reply = cluster.http.get(&format!("{url}{path}")).await.expect("an answer");
        assert_eq!((reply.status, reply.code().as_str()), (421, "not_primary"), "{path}");
    }
    for path in ["/v1/status", "/v1/cluster", "/v1/log", "/healthz", "/readyz", "/metrics"] {
        assert_eq!(cluster.http.get(&format!("{url}{path}")).await.expect("an answer").status, 200, "{path}");
    }
    let status = cluster.http.json(&format!("{url}/v1/cluster")).await.expect("the cluster");
    assert_eq!(status["mode"], "passive");

    // A client that only knows the backup is redirected.
    let client = cluster.client().servers([&url]).build().expect("a client");
    assert_eq!(client.counter("hits").add(5).await.expect("an add").data.value, 5);

    // After a start, a server knows the mode before it answers requests.
    cluster.kill9(&backup);
    cluster.restart(&backup).await;
    let reply = cluster.http.get(&format!("{url}/v1/counter/get?read=stale")).await.expect("an answer");
    assert_eq!(reply.status, 421);
    set_mode(&cluster, "active", &backup).await;
}
