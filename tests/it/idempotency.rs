//! Idempotency keys: a key is honoured for its whole time, or its request is refused.

use quorate_harness::http::Request;
use quorate_harness::{Cluster, Setup};
use serde_json::{Value, json};

use crate::history::{sh, unpack};

const STANDARD: &str = "Idempotency-Key";
const OWN: &str = "Quorate-Idempotency-Key";

async fn post(cluster: &Cluster, path: &str, headers: &[(&str, &str)], body: &Value) -> (u16, Value) {
    let request = Request::new("POST", &format!("{}/v1/{path}", cluster.url("S1"))).body(body);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(name, value));
    let answer = cluster.http.raw(&request).await;
    (answer.status, serde_json::from_str(&answer.body).expect("JSON"))
}

fn sale() -> Value {
    json!({ "name": "sold", "amount": 1 })
}

async fn sell(cluster: &Cluster, headers: &[(&str, &str)]) -> (u16, Value) {
    post(cluster, "counter/add", headers, &sale()).await
}

/// Stores a key whose replies have 400 KB.
async fn store_large_key(cluster: &Cluster, number: usize) -> (u16, Value) {
    let set = json!({ "register": { "set": { "name": "cart", "text": "x".repeat(1_000) } } });
    let key = format!("cart-{number}");
    post(cluster, "batch", &[(STANDARD, &key), ("Quorate-Atomic", "true")], &json!(vec![set; 200])).await
}

async fn doctor_warns(cluster: &Cluster) -> bool {
    let (_, report) = post(cluster, "cluster/doctor", &[], &json!({})).await;
    report["findings"].as_array().expect("findings").iter().any(|found| found["code"] == "idempotency_keys")
}

#[track_caller]
fn assert_has_no_room((status, problem): &(u16, Value)) {
    assert_eq!((*status, &problem["refusal"]), (507, &json!("state_full")), "{problem}");
    assert_eq!(problem["outcome"], "not_applied");
    assert!(problem["detail"].to_string().contains("idempotency-ttl"), "{problem}");
}

#[tokio::test]
async fn a_full_share_refuses_new_keys_and_forgets_none() {
    let cluster = Cluster::with(Setup::bare(1).flags(&["--memory", "256MiB"])).await;
    let first = sell(&cluster, &[(STANDARD, "order-17")]).await;
    let (_, lease) = post(&cluster, "locks/create_lease", &[], &json!({ "ttl_ms": 600_000 })).await;
    let lease = json!({ "lease": lease["lease"] });
    assert!(!doctor_warns(&cluster).await);

    let mut has_warned = false;
    for number in 0.. {
        assert!(number < 60, "the keys have grown beyond their share");
        let answer = store_large_key(&cluster, number).await;
        if answer.0 != 200 {
            assert_has_no_room(&answer);
            break;
        }
        has_warned = has_warned || number >= 48 && doctor_warns(&cluster).await;
    }
    assert!(has_warned);
    assert_eq!(sell(&cluster, &[(STANDARD, "order-17")]).await, first);
    assert_eq!(sell(&cluster, &[(OWN, "order-17")]).await, first);
    assert_eq!(sell(&cluster, &[]).await.1["value"], 2);
    for command in ["locks/renew_lease", "locks/revoke_lease"] {
        assert_eq!(post(&cluster, command, &[(STANDARD, command)], &lease).await.0, 200);
    }
}

#[tokio::test]
async fn a_write_that_cannot_honour_the_standard_header_is_refused() {
    let cluster = Cluster::with(Setup::bare(1)).await;
    let key = (STANDARD, "k");
    let batch = json!([{ "counter": { "add": sale() } }]);
    let import = json!({ "keys": [{ "counter": "sold", "value": 7 }] });
    assert_eq!(post(&cluster, "batch", &[key], &batch).await.0, 400);
    assert_eq!(post(&cluster, "import", &[key], &import).await.0, 400);

    let session = post(&cluster, "sessions", &[key], &json!({})).await.1["session"].to_string();
    let headers = [key, ("Quorate-Session", &session), ("Quorate-Sequence", "1")];
    assert_eq!(post(&cluster, "batch", &headers, &batch).await.1[0]["value"], 1);

    let (_, lease) = post(&cluster, "locks/create_lease", &[], &json!({ "ttl_ms": 600_000 })).await;
    let renewals = json!([{ "locks": { "renew_lease": { "lease": lease["lease"] } } }]);
    assert_eq!(post(&cluster, "batch", &[key], &renewals).await.0, 200);
}

/// A proxy adds a new key to each attempt, and another route has no proxy. A client also moves a command into
/// a batch when it retries.
#[tokio::test]
async fn a_retry_in_a_session_may_have_another_standard_key() {
    let cluster = Cluster::with(Setup::bare(1)).await;
    let session = cluster.session("S1", 600_000).await.to_string();
    let mut sequence = 0;
    let mut keys = 0;
    let refused = json!({ "name": "sold", "expect": -1, "value": 0 });
    for first_has_key in [true, false] {
        for (path, body, is_atomic) in [
            ("counter/add", sale(), false),
            ("counter/compare_and_set", refused.clone(), false),
            ("kv/set", json!({ "key": "k", "value": "v" }), false),
            ("batch", json!([{ "counter": { "add": sale() } }]), true),
        ] {
            sequence += 1;
            let number = sequence.to_string();
            let numbered = [("Quorate-Session", &*session), ("Quorate-Sequence", &number)];
            let mut answers = Vec::new();
            for has_key in [first_has_key, true, false] {
                keys += 1;
                let key = keys.to_string();
                let mut headers = numbered.to_vec();
                headers.extend(has_key.then_some((STANDARD, &*key)));
                headers.extend(is_atomic.then_some(("Quorate-Atomic", "true")));
                answers.push(post(&cluster, path, &headers, &body).await);
            }
            assert!(answers.iter().all(|answer| *answer == answers[0]), "{path}: {answers:?}");
            if path == "counter/add" {
                let batch = json!([{ "counter": { "add": body } }]);
                assert_eq!(post(&cluster, "batch", &numbered, &batch).await.1[0], answers[0].1);
            }
        }
    }
    assert_eq!(sell(&cluster, &[]).await.1["value"], 5);
}

#[tokio::test]
async fn a_key_of_release_0_6_0_lasts_through_finalize() {
    let mut cluster = Cluster::new(Setup::bare(1)).await;
    unpack(&cluster, "releases/v0.6.0.tar.gz").await;
    cluster.server_mut("S1").data = cluster.dir().join("d1");
    cluster.start_server("S1");
    cluster.soon("cluster upgrade finalize --data d1").await;
    // The recorded certificates must not tie this to the date.
    let repeat = format!(
        r#"curl -sS --insecure --noproxy '*' --oauth2-bearer "$(<d1/admin.token)" -H '{STANDARD}: stored-single' \
            -d '{{"name":"stored/single","amount":3}}' https://{}/v1/counter/add"#,
        cluster.server("S1").listen.address()
    );
    assert_eq!(sh(&cluster, &repeat).await.expect(0).json()["value"], 3);
}
