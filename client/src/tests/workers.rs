//! Tests of a worker whose cluster answers late, or refuses it.

use std::future::{pending, ready};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_services::jobs::MAX_RESULT_BYTES;
use quorate_stub::{Act, Stub, problem, steady_clock, usual};
use serde_json::{Value, json};
use tokio::sync::{oneshot, watch};

use super::client;
use super::tokens::unauthenticated;
use crate::token::CredentialSource;
use crate::{Attempt, BatchCommand, ClientBuilder, Stop, Tally, Task, WorkerEvent};

/// The worker's state, with a lease that has nearly expired.
fn standing(token: u64) -> Value {
    json!({
        "member": 1, "until_ms": 9, "left_ms": 1000, "token": token, "epoch": 0, "phase": 0, "asked": false,
        "revision": 1,
    })
}

const TAKE: &str = "/v1/quorate-queues/take";
const RENEW: &str = "/v1/quorate-queues/renew";
const FAIL: &str = "/v1/quorate-queues/fail";

/// A reply to `take` and to `renew`, with job 7 or without a job.
fn taken(has_job: bool, standing: &Value) -> Act {
    let job = json!({"id": 7, "token": 2, "key": null, "attempt": 1, "payload": "x", "progress": "40"});
    let jobs = Vec::from_iter(has_job.then_some(job));
    let reply = json!({"jobs": jobs, "after": 2, "lost": [], "has_more": has_job, "standing": standing, "revision": 2});
    Act::Reply(200, reply)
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
        RENEW => taken(false, &standing(2)),
        TAKE => taken(claims.fetch_add(1, Ordering::SeqCst) == 0, &standing(2)),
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
    stub.wait_for(TAKE, 2).await;
    stop.send_replace(Stop::AfterJob);
    let tally = worker.await.unwrap().unwrap();
    assert_eq!(*events.lock().unwrap(), [("ended", 7)]);
    assert_eq!(tally.done, 1);
}

/// Starts a cluster that always has job 7 for its worker. `script` can replace its answers.
async fn queue(script: impl Fn(&str) -> Option<Act> + Send + Sync + 'static) -> Stub {
    let mut standing = standing(2);
    standing["left_ms"] = json!(3_600_000);
    Stub::start(move |seen| {
        script(&seen.path).unwrap_or_else(|| match seen.path.as_str() {
            "/v1/jobs/join" | "/v1/jobs/leave" => Act::Reply(200, standing.clone()),
            TAKE | RENEW => taken(true, &standing),
            "/v1/jobs/complete" => Act::Reply(200, json!({"state": "done"})),
            FAIL => Act::Reply(200, json!({"state": "dead"})),
            "/v1/watch" => Act::Hang,
            _ => usual(seen),
        })
    })
    .await
}

/// Runs a worker until its first attempt has ended or is lost.
async fn work_once<F>(client: ClientBuilder, work: impl Fn(Task) -> F + Send + Sync) -> crate::Result<Tally>
where
    F: Future<Output = Attempt> + Send + 'static,
{
    let (stop, stopped) = watch::channel(Stop::No);
    let on_event = move |event: WorkerEvent| {
        if matches!(event, WorkerEvent::Ended { .. } | WorkerEvent::Lost { .. }) {
            stop.send_replace(Stop::AfterJob);
        }
    };
    client
        .build()
        .unwrap()
        .worker("q", "W1")
        .lease(Duration::from_secs(20))
        .run(work, stopped, on_event)
        .await
}

#[tokio::test]
async fn a_worker_asks_for_its_next_job_while_its_completion_is_on_the_way() {
    let stub = queue(|path| (path == "/v1/jobs/complete").then_some(Act::Hang)).await;
    let client = client(&[stub.url()]);
    tokio::select! {
        tally = work_once(client, |_| ready(Ok(String::new()))) => panic!("the worker has ended: {tally:?}"),
        _ = stub.wait_for(TAKE, 2) => {}
    }
    assert_eq!(stub.seen(TAKE)[1].body["count"], 1);
}

#[tokio::test]
async fn a_long_result_is_replaced_by_a_placeholder() {
    let fits = "x".repeat(MAX_RESULT_BYTES);
    for (result, is_stored) in [(fits, true), ("€".repeat(1 << 20), false)] {
        let stub = queue(|_| None).await;
        work_once(client(&[stub.url()]), |_| ready(Ok(result.clone()))).await.unwrap();
        let sent = stub.seen("/v1/jobs/complete")[0].body["result"].as_str().unwrap().to_owned();
        assert_eq!((sent == result, sent.starts_with('\0')), (is_stored, !is_stored));
    }
}

#[tokio::test]
async fn only_a_refusal_of_the_attached_commands_fails_the_attempt() {
    let of_item = |index: usize, code: &str, refusal: Option<&str>| json!({"code": code, "refusal": refusal, "index": index, "service": "s", "command": "c"});
    let (done, failed, lost) = (Some((1, 0)), Some((0, 1)), Some((0, 0)));
    for (status, answer, expected) in [
        (200, json!([{}, {}]), done),
        (409, of_item(0, "refused", Some("already_done")), done),
        (409, of_item(0, "refused", Some("stale_token")), lost),
        (409, json!({"code": "refused", "refusal": "fenced"}), lost),
        (409, of_item(1, "refused", Some("already_done")), failed),
        (409, of_item(1, "refused", Some("unknown_member")), failed),
        (403, of_item(1, "forbidden", None), failed),
        (409, json!({"code": "refused", "refusal": "not_finalized"}), failed),
        (400, json!({"code": "bad_request"}), failed),
        (413, json!({"code": "too_large"}), failed),
        (403, of_item(0, "forbidden", None), None),
        (401, json!({"code": "unauthenticated"}), None),
    ] {
        let case = answer.to_string();
        let stub = queue(move |path| (path == "/v1/batch").then(|| Act::Reply(status, answer.clone()))).await;
        let work = async |task: Task| {
            task.on_complete(BatchCommand::new("counter", "add", json!({})));
            Ok(String::new())
        };
        let tally = work_once(client(&[stub.url()]), work).await.ok();
        assert_eq!(tally.map(|tally| (tally.done, tally.dead)), expected, "{case}");
        assert_eq!(stub.seen("/v1/batch")[0].body[0]["jobs"]["complete"]["token"], 2);
        assert!(stub.seen("/v1/jobs/complete").is_empty(), "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_keeps_its_lease_while_its_attached_commands_must_wait() {
    steady_clock();
    let stub = queue(|path| (path == "/v1/batch").then(|| problem(507, "disk_full", "not_applied"))).await;
    let work = async |task: Task| {
        task.on_complete(BatchCommand::new("counter", "add", json!({})));
        Ok(String::new())
    };
    let worker = client(&[stub.url()]).build().unwrap().worker("q", "W1").lease(Duration::from_millis(600));
    tokio::select! {
        ended = worker.run(work, watch::channel(Stop::No).1, |_| {}) => panic!("{ended:?}"),
        _ = stub.wait_for(RENEW, 4) => assert!(stub.seen(FAIL).is_empty()),
    }
}

#[tokio::test]
async fn a_refused_token_ends_a_worker_at_each_step_unless_its_file_may_change() {
    for step in ["sessions", "join", "take", "complete"] {
        for source in [None, Some(CredentialSource::new(|| None))] {
            let (has_file, calls) = (source.is_some(), AtomicUsize::new(0));
            let is_refused =
                move |path: &str| path.ends_with(step) && calls.fetch_add(1, Ordering::SeqCst) == 0;
            let stub = queue(move |path| is_refused(path).then(unauthenticated)).await;
            let client = client(&[stub.url()]).token_from("a".to_owned(), source);
            let ended = work_once(client, |_| ready(Ok(String::new()))).await;
            let ended = ended.map(|tally| tally.done).map_err(|error| error.is_lasting());
            assert_eq!(ended, if has_file { Ok(1) } else { Err(true) }, "{step}");
        }
    }
}

#[tokio::test]
async fn an_abandoned_attempt_is_not_reported() {
    let stub = queue(|_| None).await;
    let work = async |task: Task| {
        task.abandon();
        Err("killed".into())
    };
    assert_eq!(work_once(client(&[stub.url()]), work).await.unwrap(), Tally::default());
}

#[tokio::test(start_paused = true)]
async fn a_stopping_worker_keeps_its_lease_for_the_grace_and_then_leaves() {
    steady_clock();
    let stub = queue(|_| None).await;
    let (stop, stopped) = watch::channel(Stop::No);
    let work = move |task: Task| {
        stop.send_replace(Stop::Now);
        async move {
            task.lost().await;
            task.progress("stopping");
            pending::<Attempt>().await
        }
    };
    let worker = client(&[stub.url()]).build().unwrap().worker("q", "W1").lease(Duration::from_millis(600));
    worker.stop_grace(Duration::from_millis(700)).run(work, stopped, |_| {}).await.unwrap();
    let heartbeats = stub.seen(RENEW);
    assert!(heartbeats.len() > 2 && heartbeats.iter().all(|seen| seen.body["running"] == json!([2])));
    assert_eq!(heartbeats.last().unwrap().body["progress"][0]["text"], "stopping");
    assert_eq!(stub.seen("/v1/jobs/leave").len(), 1);
}

#[tokio::test]
async fn a_worker_asks_for_no_copies_and_gets_the_last_progress() {
    let stub = queue(|_| None).await;
    // The stub confirms no copies, so the worker could not even join if it asked for them.
    let client = client(&[stub.url()]).build().unwrap().with_copies(crate::Copies::All);
    let work = async |task: Task| Ok(format!("{:?}", task.last_progress()));
    let (_stop, stopped) = watch::channel(Stop::No);
    tokio::select! {
        ended = client.worker("q", "W1").run(work, stopped, |_| {}) => panic!("{ended:?}"),
        seen = stub.wait_for("/v1/jobs/complete", 1) => assert_eq!(seen[0].body["result"], r#"Some("40")"#),
    }
}

#[tokio::test]
async fn a_cluster_without_the_service_queues_ends_its_workers() {
    let stub = queue(|path| (path == TAKE).then(|| problem(404, "unknown_service", "not_applied"))).await;
    let error = work_once(client(&[stub.url()]), |_| ready(Ok(String::new()))).await.unwrap_err();
    assert_eq!(error.code(), Some("unknown_service"));
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_stops_at_once_reports_a_finished_job_if_the_cluster_answers_soon() {
    steady_clock();
    for (failures, done) in [(1, 1), (usize::MAX, 0)] {
        let calls = AtomicUsize::new(0);
        let stub = queue(move |path| {
            let fails = path == "/v1/jobs/complete" && calls.fetch_add(1, Ordering::SeqCst) < failures;
            fails.then(|| problem(503, "no_primary", "not_applied"))
        })
        .await;
        let (stop, stopped) = watch::channel(Stop::No);
        let work = move |_: Task| {
            let stop = stop.clone();
            async move {
                stop.send_replace(Stop::Now);
                Attempt::Ok(String::new())
            }
        };
        let worker = client(&[stub.url()]).build().unwrap().worker("q", "W1");
        assert_eq!(worker.run(work, stopped, |_| {}).await.unwrap().done, done);
        assert_eq!(stub.seen("/v1/jobs/leave").len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopping_worker_tells_the_cluster_before_its_handlers_have_ended() {
    steady_clock();
    let stub = queue(|_| None).await;
    let (stop, stopped) = watch::channel(Stop::No);
    let work = move |_: Task| {
        stop.send_replace(Stop::Now);
        pending::<Attempt>()
    };
    let worker = client(&[stub.url()]).build().unwrap().worker("q", "W1").lease(Duration::from_secs(60));
    worker.stop_grace(Duration::from_secs(1)).run(work, stopped, |_| {}).await.unwrap();
    assert_eq!(stub.seen(RENEW)[0].body["last"], true);
}

#[tokio::test]
async fn a_panic_after_a_stop_fails_no_attempt() {
    async fn panic_at_loss(task: Task) -> Attempt {
        task.lost().await;
        panic!("interrupted");
    }
    let stub = queue(|_| None).await;
    let (stop, stopped) = watch::channel(Stop::No);
    let work = move |task: Task| {
        stop.send_replace(Stop::Now);
        panic_at_loss(task)
    };
    let worker = client(&[stub.url()]).build().unwrap().worker("q", "W1");
    worker.stop_grace(Duration::from_secs(60)).run(work, stopped, |_| {}).await.unwrap();
    assert!(stub.seen(FAIL).is_empty());
}

#[tokio::test]
async fn an_interrupted_attempt_restarts_with_its_token_unless_it_is_lost() {
    for (lost, interruptions, token, progress) in [(json!([]), 3, 2, "half"), (json!([2]), 1, 3, "")] {
        let tokens = AtomicUsize::new(2);
        let stub = queue(move |path| {
            let mut reply = json!({"lost": lost, "has_more": true, "standing": standing(2), "revision": 2});
            reply["standing"]["left_ms"] = json!(3_600_000);
            if path == TAKE {
                let next = tokens.fetch_add(1, Ordering::SeqCst);
                reply["after"] = json!(next);
                reply["jobs"] = json!([{"id": 7, "token": next, "key": null, "attempt": 1, "payload": "x", "progress": ""}]);
            }
            path.starts_with("/v1/quorate-queues/").then_some(Act::Reply(200, reply))
        })
        .await;
        let (stop, stopped) = watch::channel(Stop::No);
        let runs = AtomicUsize::new(0);
        let work = move |task: Task| {
            if runs.fetch_add(1, Ordering::SeqCst) < interruptions {
                task.progress("half");
                task.abandon();
            } else {
                stop.send_replace(Stop::AfterJob);
            }
            ready(Attempt::Ok(task.last_progress().unwrap_or_default().to_owned()))
        };
        let worker = client(&[stub.url()]).build().unwrap().worker("q", "W1").lease(Duration::from_secs(60));
        worker.run(work, stopped, |_| {}).await.unwrap();
        assert_eq!(stub.seen(RENEW)[0].body["running"], json!([2]));
        let completed = stub.seen("/v1/jobs/complete");
        assert_eq!(completed[0].body["token"], token);
        assert_eq!(completed[0].body["result"], progress);
    }
}
