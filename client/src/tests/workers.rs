//! Tests of a worker whose cluster answers late.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_testkit::{Act, Stub, usual};
use serde_json::{Value, json};
use tokio::sync::{oneshot, watch};

use super::client;
use crate::{Stop, WorkerEvent};

/// The worker's state, with a lease that has nearly expired.
fn standing(token: u64) -> Value {
    json!({
        "member": 1, "until_ms": 9, "left_ms": 1000, "token": token, "epoch": 0, "phase": 0, "asked": false,
        "revision": 1,
    })
}

/// The lease expires while the result is on its way, but the cluster accepts the result. So the job
/// is not lost.
#[tokio::test]
async fn a_job_is_never_reported_as_both_lost_and_ended() {
    let (release, released) = oneshot::channel();
    let released = Mutex::new(Some(released));
    let claims = AtomicUsize::new(0);
    let stub = Stub::start(move |seen| match seen.path.as_str() {
        "/v1/jobs/join" => Act::Reply(200, standing(0)),
        "/v1/jobs/heartbeat" => Act::Reply(200, standing(2)),
        "/v1/jobs/claim" => {
            let claim = json!({"id": 7, "token": 2, "key": null, "attempt": 1, "payload": "x"});
            let job = if claims.fetch_add(1, Ordering::SeqCst) == 0 { claim } else { json!(null) };
            Act::Reply(200, json!({"job": job, "standing": standing(2), "revision": 2}))
        }
        "/v1/jobs/complete" => match released.lock().unwrap().take() {
            Some(released) => Act::Later(released, json!({"id": 7, "state": "done", "revision": 3})),
            None => Act::Hang,
        },
        "/v1/jobs/leave" => Act::Reply(200, json!({"revision": 4})),
        "/v1/watch" => Act::Hang,
        _ => usual(seen),
    })
    .await;
    let events = Arc::new(Mutex::new(Vec::new()));
    let (stop, stopped) = watch::channel(Stop::No);
    let client = client(&[stub.url()]).build().unwrap();
    let recorded = Arc::clone(&events);
    let worker = tokio::spawn(async move {
        let on_event = move |event: WorkerEvent| match event {
            WorkerEvent::Lost { id, .. } => recorded.lock().unwrap().push(("lost", id)),
            WorkerEvent::Ended { id, .. } => recorded.lock().unwrap().push(("ended", id)),
            _ => {}
        };
        let worker = client.worker("q", "W1").lease(Duration::from_secs(20));
        worker.run(|_| async { Ok("done".to_owned()) }, stopped, on_event).await
    });
    stub.wait_for("/v1/jobs/complete", 1).await;
    // Wait longer than the lease.
    tokio::time::sleep(Duration::from_millis(1200)).await;
    release.send(()).unwrap();
    stub.wait_for("/v1/jobs/claim", 2).await;
    stop.send_replace(Stop::AfterJob);
    let tally = worker.await.unwrap().unwrap();
    assert_eq!(*events.lock().unwrap(), [("ended", 7)]);
    assert_eq!(tally.done, 1);
}
