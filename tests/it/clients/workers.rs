//! The rules for workers, schedules and pipelines.

use std::time::Duration;

use quorate_client::{BatchCommand, NewJob};
use quorate_harness::{Cluster, ensure};
use serde_json::{Value, json};

use super::driver::{Drivers, Request, Settings, ok, refused};
use super::ongoing::TTL;
use super::state::{command, submit, until_counted, until_job};
use crate::support::until_json;

const HOUR_MS: u64 = 3_600_000;

async fn start(concurrency: u32, job_timeout_ms: u64) -> (Cluster, Drivers) {
    let cluster = Cluster::start(1).await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url("S1")));
    drivers.values(Request::Pool { concurrency, job_timeout_ms }).await;
    (cluster, drivers)
}

/// Submits a job with one attempt.
async fn submit_once(cluster: &Cluster, queue: &str, key: &str, payload: &str) -> u64 {
    let job = json!({"queue": queue, "key": key, "payload": payload, "attempts": 1});
    command(cluster, "S1", "jobs/submit", job).await["id"].as_u64().expect("an id")
}

async fn result(cluster: &Cluster, id: u64) -> Value {
    until_json(cluster, &format!("{}/v1/jobs/result?id={id}", cluster.url("S1")), |_| true).await
}

async fn until_count(cluster: &Cluster, queue: &str, state: &str, count: u32) {
    let url = format!("{}/v1/jobs/queues?prefix={queue}&limit=1", cluster.url("S1"));
    until_json(cluster, &url, |page| page["queues"][0]["jobs"][state] == count).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn one_worker_runs_2000_jobs_at_once() {
    let (cluster, mut drivers) = start(2_000, HOUR_MS).await;
    let jobs = cluster.client().build().expect("a client").jobs();
    for driver in &mut drivers.all {
        let job = NewJob { queue: driver.name.clone(), payload: "hold".to_owned(), ..NewJob::default() };
        for _ in 0..3 {
            jobs.submit_all(&vec![job.clone(); 700]).await.expect("the jobs");
        }
        until_count(&cluster, &driver.name, "running", 2_000).await;
        driver.value(Request::Finish).await;
        until_count(&cluster, &driver.name, "done", 2_100).await;
        assert_eq!(driver.value(Request::Finish).await, 2_100, "the calls of {}", driver.name);
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_job_waits_only_for_its_own_key() {
    let (cluster, mut drivers) = start(2, HOUR_MS).await;
    for driver in &mut drivers.all {
        let mut ids = Vec::new();
        for (key, payload) in [("a", "hold"), ("a", "next"), ("b", "other")] {
            ids.push(submit_once(&cluster, &driver.name, key, payload).await);
        }
        until_job(&cluster, ids[2], "done").await;
        assert_eq!(result(&cluster, ids[1]).await["state"], "waiting", "{}", driver.name);
        driver.value(Request::Finish).await;
        until_job(&cluster, ids[1], "done").await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_hung_handler_fails_at_its_time_limit_and_frees_its_place() {
    let (cluster, mut drivers) = start(1, 2_000).await;
    let mut all = Vec::new();
    for name in drivers.names() {
        let jobs = [("a", "hold"), ("a", "next"), ("b", "other")];
        for (key, payload) in jobs {
            all.push(submit_once(&cluster, &name, key, payload).await);
        }
    }
    for ids in all.chunks(3) {
        let hung = until_job(&cluster, ids[0], "dead").await;
        assert!(hung["error"].as_str().is_some_and(|error| error.contains("took longer than")), "{hung}");
        until_job(&cluster, ids[2], "done").await;
    }
    // Rust and asyncio can stop a handler. In the others, it keeps its key until it ends.
    for (name, ids) in drivers.names().iter().zip(all.chunks(3)) {
        let state = if ["python", "typescript"].contains(&name.as_str()) { "waiting" } else { "done" };
        until_job(&cluster, ids[1], state).await;
    }
    drivers.values(Request::Finish).await;
    for ids in all.chunks(3) {
        until_job(&cluster, ids[1], "done").await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_crash_uses_an_attempt_and_a_postponement_none() {
    let (cluster, drivers) = start(2, HOUR_MS).await;
    for name in drivers.names() {
        let crashed = until_job(&cluster, submit(&cluster, &name, "crash").await, "dead").await;
        assert_eq!(crashed["attempts"], 2, "{name}");
        let postponed = until_job(&cluster, submit_once(&cluster, &name, "a", "later").await, "done").await;
        assert_eq!(
            [&postponed["attempts"], &postponed["progress"]],
            [&json!(1), &json!("postponed")],
            "{name}"
        );

        let failed = submit(&cluster, &name, "final").await;
        until_job(&cluster, failed, "dead").await;
        let failed = result(&cluster, failed).await;
        assert!(failed["traceback"].as_str().is_some_and(|text| text.contains("driver")), "{failed}");
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_worker_waits_for_room_in_a_queue() {
    let cluster = Cluster::start(1).await;
    let logs = Some(cluster.dir().to_owned());
    let mut drivers = Drivers::start(&Settings { logs, ..Settings::at(cluster.url("S1")) });
    let admin = cluster.client().build().expect("a client");
    for driver in &mut drivers.all {
        let queue = driver.name.clone();
        let join = |n| json!({"queue": queue, "worker": format!("dead{n}"), "lease_ms": HOUR_MS});
        let joins = Vec::from_iter((0..64).map(|n| BatchCommand::new("jobs", "join", join(n))));
        let members = admin.atomic(&joins).await.expect("the members").data;
        driver.value(Request::Pool { concurrency: 1, job_timeout_ms: HOUR_MS }).await;
        let job = submit(&cluster, &queue, "echo").await;
        let has_warned = async || {
            let log = std::fs::read_to_string(cluster.dir().join(format!("{queue}.log"))).expect("a log");
            ensure(log.contains("64 workers"), log)
        };
        cluster.until(&format!("{queue} was refused"), has_warned).await;
        command(&cluster, "S1", "jobs/leave", json!({"member": members[0]["member"]})).await;
        until_job(&cluster, job, "done").await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn work_that_ends_in_an_outage_counts() {
    let cluster = Cluster::start(1).await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url("S1")));
    let lease = TTL + Duration::from_secs(4);
    drivers.values(Request::Work { lease_ms: lease.as_millis() as u64 }).await;
    let (file, mut jobs) = (cluster.dir().join("finish"), Vec::new());
    for name in drivers.names() {
        jobs.push(submit(&cluster, &name, &file.to_string_lossy()).await);
    }
    let begun = cluster.dir().join("finish.begun");
    let all_run = async || ensure(std::fs::read(&begun).is_ok_and(|it| it.len() == jobs.len()), &begun);
    cluster.until("all handlers run", all_run).await;
    cluster.kill9_all();
    tokio::time::sleep(lease).await;
    std::fs::write(&file, "").expect("a file");
    cluster.restart_all().await;
    for job in jobs {
        assert_eq!(until_job(&cluster, job, "done").await["attempts"], 1);
    }
    drivers.check(Request::Finish, ok(1)).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_checkout_happens_once_whichever_process_repeats_it() {
    let cluster = Cluster::start(1).await;
    let settings = Settings::at(cluster.url("S1"));
    let (mut first, mut second) = (Drivers::start(&settings), Drivers::start(&settings));
    first.check(Request::Checkout { amount: 11 }, refused("out_of_bounds")).await;
    let replies = first.values(Request::Checkout { amount: 2 }).await;
    assert!(replies.iter().all(|reply| reply[0] == 2 && reply[2] == true), "{replies:?}");
    assert_eq!(second.values(Request::Checkout { amount: 2 }).await, replies);
    second.check(Request::Checkout { amount: 3 }, refused("idempotency_key_reused")).await;
    first.assert_counters(&cluster, 2).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn scheduled_jobs_count_with_their_completions() {
    let (cluster, mut drivers) = start(1, HOUR_MS).await;
    for driver in &mut drivers.all {
        assert_eq!(driver.value(Request::Schedule).await, json!([driver.name]));
    }
    until_counted(&cluster, &drivers.names(), 2).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_job_knows_its_slot_and_one_that_starts_at_most_once_becomes_a_dead_letter() {
    let (cluster, mut drivers) = start(2, HOUR_MS).await;
    for driver in &mut drivers.all {
        let [once, scheduled]: [u64; 2] =
            serde_json::from_value(driver.value(Request::SubmitSpecial).await).expect("ids");
        assert_eq!(until_job(&cluster, once, "dead").await["attempts"], 1, "{}", driver.name);
        assert_eq!(driver.value(Request::Dead).await, json!([once]));
        let slot = until_job(&cluster, scheduled, "done").await["details"]["slot_ms"].take();
        let seen: Value =
            result(&cluster, scheduled).await["result"].as_str().expect("a text").parse().expect("JSON");
        assert_eq!(seen, json!([slot, 1]), "{}", driver.name);
        let queues = format!("{}/v1/jobs/queues?prefix={}&limit=1", cluster.url("S1"), driver.name);
        until_json(&cluster, &queues, |page| page["queues"][0]["rates"]["key_limit"]["rate"] == 1_000).await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_long_or_binary_result_leaves_its_job_done_and_cannot_be_read() {
    let (cluster, mut drivers) = start(1, HOUR_MS).await;
    for driver in &mut drivers.all {
        // A Rust handler returns a `String`.
        let unfit: &[&str] = if driver.name == "rust" { &["long"] } else { &["long", "binary"] };
        for payload in unfit {
            let job = submit(&cluster, &driver.name, payload).await;
            let outcome = driver.call(Request::WaitForJob { job }).await;
            assert!(outcome == refused("result_not_stored"), "{}: {payload}", driver.name);
            assert_eq!(until_job(&cluster, job, "done").await["attempts"], 1);
            assert_eq!(result(&cluster, job).await["result"], Value::Null);
        }
        let exact = "\u{feff}\u{fffd}\n[truncated]";
        let job = submit(&cluster, &driver.name, exact).await;
        assert_eq!(driver.value(Request::WaitForJob { job }).await, json!(["done", 1, exact]));
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_busy_worker_that_stops_runs_the_jobs_that_it_has_taken() {
    const ROUNDS: u64 = 10;
    let cluster = Cluster::start(1).await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url("S1")));
    let admin = cluster.client().build().expect("a client");
    for driver in &mut drivers.all {
        let job = BatchCommand::new("queues", "enqueue_once", json!({"queue": driver.name, "payload": ""}));
        for stop_after_ms in 0..ROUNDS {
            admin.atomic(&vec![job.clone(); 100]).await.expect("the jobs");
            driver.value(Request::WorkBriefly { stop_after_ms }).await;
        }
        let jobs = admin.jobs().queue(&driver.name).await.expect("a reply").expect("the queue").jobs;
        assert_eq!((jobs.dead, jobs.running), (0, 0), "{}", driver.name);
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn no_attempt_resumes_from_a_part_of_its_progress() {
    let (cluster, drivers) = start(1, HOUR_MS).await;
    let fits = format!("resume {}x", "€".repeat(40));
    for name in drivers.names() {
        for (progress, resumed) in [(fits.clone(), fits.as_str()), (format!("{fits}y"), "")] {
            let job = submit(&cluster, &name, &progress).await;
            until_job(&cluster, job, "done").await;
            assert_eq!(result(&cluster, job).await["result"], resumed, "{name}");
        }
    }
}
