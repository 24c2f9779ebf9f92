//! The header `Quorate-Cluster` in requests and responses.

use quorate_harness::Cluster;
use quorate_harness::http::Request;
use serde_json::{Value, json};

/// The id base of a cluster has at least 13 digits. Ids stay below 2^53, so that every JSON reader
/// gets them exactly.
fn is_based(id: &Value) -> bool {
    id.as_u64().is_some_and(|id| id > 1_000_000_000_000 && id < 1 << 53)
}

#[tokio::test]
async fn responses_name_the_cluster_and_requests_to_another_one_are_refused() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let id = cluster.http.json(&format!("{url}/v1/cluster")).await.unwrap()["cluster_id"].clone();
    let id = id.as_str().expect("an id");
    let requests = [
        ("GET", "/healthz"),
        ("GET", "/readyz"),
        ("GET", "/metrics"),
        ("GET", "/v1/status"),
        ("GET", "/v1/cluster"),
        ("GET", "/v1/log"),
        ("GET", "/v1/counter/get"),
        ("GET", "/v1/watch?service=counter"),
        ("POST", "/v1/sessions"),
        ("POST", "/v1/counter/add"),
        ("POST", "/v1/batch"),
        ("POST", "/v1/cluster/settings"),
        ("POST", "/v1/cluster/members"),
        ("POST", "/v1/cluster/snapshot"),
        // Errors of every layer of the server.
        ("GET", "/v1/nothing/get"),
        ("GET", "/nowhere"),
        ("GET", "/v1/%ff/get"),
        ("PUT", "/v1/batch"),
        ("DELETE", "/v1/sessions/1"),
    ];
    for (method, path) in requests {
        let request = Request::new(method, &format!("{url}{path}"));
        let answer = cluster.http.raw(&request).await;
        assert_eq!(answer.cluster(), Some(id), "{method} {path}: {answer:?}");
    }
    // Without ticks, which the primary logs while a session is open.
    let commands = async || {
        let log = cluster.http.raw(&Request::new("GET", &format!("{url}/v1/log"))).await.body;
        log.matches(r#""revision":"#).count() - log.matches(r#""command":"tick""#).count()
    };
    let before = commands().await;
    let other = "0123456789abcdef0123456789abcdef";
    for (method, path) in requests {
        let request = Request::new(method, &format!("{url}{path}")).body(&json!({"amount": 5}));
        let answer = cluster.http.raw(&request.clone().header("quorate-cluster", other)).await;
        assert_eq!((answer.status, answer.code()), (409, "wrong_cluster".to_owned()), "{method} {path}");
        assert!(answer.body.contains(id) && answer.body.contains(other), "{answer:?}");
        assert!(answer.body.contains("not_applied"), "{answer:?}");
        assert_eq!(answer.cluster(), Some(id));
        for malformed in ["x", "", &other[1..]] {
            let answer = cluster.http.raw(&request.clone().header("quorate-cluster", malformed)).await;
            assert_eq!((answer.status, answer.code()), (400, "bad_request".to_owned()), "{method} {path}");
        }
        let twice = request.header("quorate-cluster", id).header("quorate-cluster", id);
        assert_eq!(cluster.http.raw(&twice).await.status, 400, "{method} {path}");
    }
    assert_eq!(commands().await, before, "a refused request had an effect");

    // The correct id is accepted in upper and lower case. A watch may have it in the URL.
    let add = Request::new("POST", &format!("{url}/v1/counter/add")).body(&json!({"amount": 5}));
    for own in [id.to_owned(), id.to_uppercase()] {
        assert_eq!(cluster.http.raw(&add.clone().header("quorate-cluster", &own)).await.status, 200);
    }
    for (given, status) in [(id, 200), (other, 409), ("x", 400), ("", 400)] {
        let watch = format!("{url}/v1/watch?service=counter&cluster={given}");
        let answer = cluster.http.raw(&Request::new("GET", &watch)).await;
        assert_eq!(answer.status, status, "{given}: {answer:?}");
    }
    let twice = format!("{url}/v1/watch?cluster={id}&cluster={id}");
    assert_eq!(cluster.http.raw(&Request::new("GET", &twice)).await.status, 400);
}

#[tokio::test]
async fn all_replicas_count_ids_from_the_base_of_the_cluster() {
    let mut cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let session = cluster.http.session(&url, 60_000).await;
    let post = async |path: &str, body: Value| {
        let reply = cluster.http.post(&format!("{url}/v1/jobs/{path}"), &body).await.unwrap();
        assert_eq!(reply.status, 200, "{reply:?}");
        reply.json()
    };
    let job = post("submit", json!({"queue": "q", "payload": "p"})).await["id"].clone();
    let member =
        post("join", json!({"queue": "q", "worker": "w", "lease_ms": 60_000})).await["member"].clone();
    let claim = post("claim", json!({"member": member})).await;
    let (claimed, token) = (claim["job"]["id"].clone(), claim["job"]["token"].clone());
    assert_eq!(claimed, job);
    let base = session / 1_000_000 * 1_000_000;
    assert!(is_based(&json!(base)), "{base}");
    for id in [&job, &member, &token] {
        assert!(is_based(id) && id.as_u64().unwrap() - base < 1_000, "{id} does not begin at {base}");
    }
    assert_eq!(session - base, 1, "the first session");
    // Another session after a restart, and one through a replica that got the base from the log.
    cluster.kill9("S1");
    cluster.restart("S1").await;
    assert_eq!(cluster.http.session(&url, 60_000).await, base + 2);
    cluster.add("S2");
    cluster.start_server("S2");
    cluster.settle("S2").await;
    let next = cluster.http.session(&cluster.url("S2"), 60_000).await;
    assert_eq!(next, base + 3);
    cluster.equal_hashes().await;
}
