//! The rights with which schedules run, wrong clocks, and the checks before they are logged.

use quorate_storage::task::Blocking;
use tokio::time::sleep;

use super::*;

fn schedule(queue: &str, timing: &Value) -> Value {
    json!({ "name": queue, "timing": timing, "job": { "queue": queue, "payload": "" } })
}

#[tokio::test]
async fn a_schedule_runs_only_as_long_as_its_author_may_submit() {
    let secured = Secured::start(queueing).await;
    secured.create("ada", &["jobs:a*=write"], None).await;
    let ada = async |command: &str, body: Value| {
        secured.ask("ada", "POST", &format!("/v1/schedules/{command}"), body).await.0
    };
    let listed = async || secured.get("admin", "/v1/schedules/list?queue=a").await.1["schedules"][0].take();
    let second = json!({ "every_ms": 1_000 });
    secured.post("admin", "/v1/schedules/add", schedule("b", &second)).await;
    assert_eq!(ada("add", schedule("b", &second)).await, 403);
    assert_eq!(ada("remove", json!({ "name": "b" })).await, 403);
    assert_eq!(ada("remove", json!({ "name": "b", "queue": "a" })).await, 404);
    assert_eq!(secured.get("ada", "/v1/schedules/list").await.0, 403);
    assert_eq!(ada("add", schedule("a", &second)).await, 200);
    until("it fires", async || listed().await["last_job"].is_u64()).await;

    secured.revoke("ada").await;
    until("it is paused", async || listed().await["paused"] == true).await;
    let paused = listed().await;
    assert!(paused["error"].as_str().unwrap().contains("revoked"), "{paused}");
    assert!(
        secured.get("admin", "/metrics").await.1.as_str().unwrap().contains("quorate_schedules_stopped 1\n")
    );
    let findings = secured.post("admin", "/v1/cluster/doctor", json!({})).await;
    assert!(findings.to_string().contains("stopped_schedule"), "{findings}");

    secured.post("admin", "/v1/schedules/resume", json!({ "name": "a" })).await;
    until("it fires again", async || listed().await["last_job"] != paused["last_job"]).await;
}

#[tokio::test]
async fn a_timing_without_slots_is_refused_in_every_kind_of_request() {
    let plain = Secured::plain(queueing).await;
    for timing in [
        json!({ "cron": "0 3 * *" }),
        json!({ "cron": "0 0 30 2 *" }),
        json!({ "cron": "0 3 * * *", "tz": "Mars/Olympus" }),
    ] {
        let add = schedule("a", &timing);
        let batch = || {
            plain.request("", "POST", "/v1/batch").body(json!([{ "schedules": { "add": add } }]).to_string())
        };
        let single = plain.request("", "POST", "/v1/schedules/add").body(add.to_string());
        for request in [single, batch(), batch().header("Quorate-Atomic", "true")] {
            let (_, body) = answer(request).await;
            assert!(body.to_string().contains(r#""refusal":"bad_timing""#), "{body}");
        }
    }
    assert_eq!(plain.get("", "/v1/schedules/list").await.1["schedules"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn schedules_return_with_a_clock_that_was_ahead() {
    const HOUR: u64 = 3_600_000;
    let [primary, ..] = &simulated::start(Blocking::Inline, queueing).await;
    let listed = async |queue: &str| {
        let (_, text) = primary.ask(&format!("GET /v1/schedules/list?queue={queue}"), "").await;
        text.parse::<Value>().unwrap()["schedules"][0].take()
    };
    let next = async |queue: &str| listed(queue).await["next_ms"].as_u64().unwrap();
    primary.post("schedules/add", &schedule("often", &json!({ "every_ms": 1_000 }))).await;
    primary.post("schedules/add", &schedule("hourly", &json!({ "every_ms": HOUR }))).await;
    sleep(Duration::from_secs(1)).await;
    let first = next("hourly").await;

    primary.set_clocks_ahead(1_000 * HOUR);
    sleep(Duration::from_secs(15)).await;
    primary.post("schedules/add", &schedule("new", &json!({ "every_ms": HOUR }))).await;
    assert_eq!(next("hourly").await, first + 1_000 * HOUR);

    primary.set_clocks_ahead(0);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(next("hourly").await, first + HOUR, "the first slot has fired early, and is not repeated");
    assert_eq!(next("new").await, first);
    assert!(listed("new").await["last_job"].is_null());
    assert!(listed("often").await["last_ms"].as_u64().unwrap() < first);
}
