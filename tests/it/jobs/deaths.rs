//! Workers join, leave, hang and die while servers are killed too. A resize of the ring completes
//! even if a worker dies during it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::client::{Client, NewJob, Position, RingView, WINDOW};
use quorate::services::jobs::{JobRow, Phase, State};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{BRIEF_LEASE_MS, LONG_LEASE, STAY, Worker, client, jobs, ring};
use crate::support::Cluster;

/// Number of jobs in the long test. `QUORATE_TEST_JOBS` sets another one, above 1,000. Half of the
/// jobs have one of `KEYS` keys.
const JOBS: usize = 2_000;
const KEYS: usize = 40;
const WORKERS: usize = 8;

/// Returns the job with this number. Every second job has a key.
fn work(number: usize) -> NewJob {
    NewJob {
        queue: "work".to_owned(),
        payload: number.to_string(),
        key: number.is_multiple_of(2).then(|| format!("key {}", number / 2 % KEYS)),
        // Each killed worker costs an attempt.
        attempts: Some(100),
        ..NewJob::default()
    }
}

/// Watches the queue until `count` jobs are done. Returns their ids in that order.
async fn done_in_order(client: Client, from: u64, count: usize) -> Vec<u64> {
    let mut watch = client.watch("jobs", &["work"], Some(Position::after(from)));
    let mut done = Vec::new();
    while done.len() < count {
        let event = match watch.next().await {
            Ok(event) => event,
            Err(error) => {
                // For a moment, no server may answer.
                assert_ne!(error.code(), Some("compacted"), "{error}");
                continue;
            }
        };
        if event.data["state"] == "done" {
            done.push(event.data["job"].as_u64().expect("a number"));
        }
    }
    done
}

/// Kills the only worker while it has a job. A kill at a random time may come between two jobs.
async fn lose_a_worker_during_a_job(cluster: &Cluster) {
    let client = client(cluster);
    let mut worker = Worker::start(cluster, "work", "lost", "2s", &STAY);
    cluster
        .until("the worker has a job", async || {
            let queues = client.jobs().queues().await.map_err(|e| e.to_string())?;
            if queues[0].jobs.running > 0 { Ok(()) } else { Err(format!("{queues:?}")) }
        })
        .await;
    worker.kill9();
}

#[tokio::test]
async fn jobs_are_done_once_while_servers_and_workers_die() {
    let count = std::env::var("QUORATE_TEST_JOBS").map_or(JOBS, |count| count.parse().expect("a number"));
    let cluster = Cluster::start(3).await;
    let client = client(&cluster);
    let start = |n: usize| Worker::start(&cluster, "work", &format!("W{n}"), "2s", &["cat"]);
    let mut workers = BTreeMap::new();
    let from =
        client.command::<Value>("counter", "add", &json!({"amount": 1})).await.unwrap().data["revision"]
            .as_u64()
            .unwrap();
    let watched = tokio::spawn(done_in_order(super::client(&cluster), from, count));
    for (at, batch) in (0..count).map(work).collect::<Vec<_>>().chunks(WINDOW).enumerate() {
        let jobs = client.jobs();
        let submitted = jobs.submit_all(batch);
        if at != 1 {
            submitted.await.expect("submitted jobs");
            if at == 0 {
                lose_a_worker_during_a_job(&cluster).await;
                workers.extend((0..WORKERS / 2).map(|n| (n, start(n))));
            }
            continue;
        }
        // Kill the primary during this submission. The client repeats it, but must not create jobs
        // twice.
        let primary = cluster.primary().await;
        let (submitted, ()) = tokio::join!(submitted, async {
            // This query was sent after the jobs. When it is answered, they are on their way.
            client.jobs().queues().await.expect("an answer");
            cluster.kill9(&primary);
        });
        submitted.expect("submitted jobs");
        cluster.restart(&primary).await;
    }
    workers.extend((WORKERS / 2..WORKERS).map(|n| (n, start(n))));

    // The test injects one fault at a time while the workers run. Each fault waits until more jobs
    // are done.
    let names = cluster.names();
    let done = async |wanted: u64| {
        let mut now = 0;
        // Each step may take as long as the time limit, because a slow machine needs minutes in all.
        while now < wanted {
            let before = now;
            cluster
                .until("more jobs are done", async || {
                    let queues = client.jobs().queues().await.map_err(|error| error.to_string())?;
                    now = queues[0].jobs.done;
                    if now > before { Ok(()) } else { Err(format!("{now} of {wanted} are done")) }
                })
                .await;
        }
    };
    for (step, n) in (1..).zip(0..9) {
        done(step * count as u64 / 12).await;
        let worker = n % WORKERS;
        match n % 3 {
            0 => {
                // Kill a worker and start another one with the same name.
                workers.remove(&worker).expect("a worker").kill9();
                workers.insert(worker, start(worker));
            }
            1 => {
                // Stop a worker for longer than its lease, and terminate another one.
                workers[&worker].signal(Signal::STOP);
                ring(&cluster, &client, "work", "the stopped worker is evicted", |ring| {
                    ring.workers.iter().all(|member| member.name != format!("W{worker}"))
                })
                .await;
                workers[&worker].signal(Signal::CONT);
                workers[&((worker + 1) % WORKERS)].signal(Signal::TERM);
            }
            _ => {
                // Kill the primary and restart it.
                let primary = cluster.primary().await;
                cluster.kill9(&primary);
                cluster.restart(&primary).await;
                workers.insert(worker, start(worker));
            }
        }
    }
    for name in &names {
        cluster.kill9(name);
        cluster.restart(name).await;
    }
    let order = tokio::time::timeout(Duration::from_secs(120), watched)
        .await
        .expect("all jobs done in time")
        .unwrap();
    drop(workers);
    check_record(&client, count, &order).await;
    cluster.equal_hashes().await;
}

/// Checks that each job was done once, and the jobs of each key in the order of their submission.
async fn check_record(client: &Client, count: usize, order: &[u64]) {
    let mut rows: Vec<JobRow> = Vec::new();
    loop {
        let after = rows.last().map_or(0, |job| job.id);
        let page = client.jobs().list(Some("work"), None, after, 1_000).await.expect("a page").data;
        rows.extend(page.jobs);
        if page.next.is_none() {
            break;
        }
    }
    assert_eq!(rows.len(), count);
    let mut sorted = order.to_vec();
    sorted.sort_unstable();
    assert!(sorted.iter().eq(rows.iter().map(|job| &job.id)), "each job is completed once");
    let mut keys: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    let by_id: BTreeMap<u64, JobRow> = rows.into_iter().map(|job| (job.id, job)).collect();
    for id in order {
        let job = &by_id[id];
        assert_eq!(job.state, State::Done, "{job:?}");
        if let Some(key) = &job.key {
            let before = keys.insert(key.clone(), (job.id, job.token)).unwrap_or_default();
            assert!(before < (job.id, job.token) && before.1 < job.token, "{job:?} after {before:?}");
        }
    }
    assert_eq!(keys.len(), KEYS);
    let attempts: u32 = by_id.values().map(|job| job.attempts).sum();
    assert!(
        attempts as usize > count,
        "no worker was lost during a job, so the test has not tested anything"
    );
}

#[tokio::test]
async fn the_job_of_a_dead_worker_is_done_by_another_one() {
    let cluster = Cluster::start(3).await;
    let client = client(&cluster);
    let mut first = Worker::start(&cluster, "q", "W1", &format!("{BRIEF_LEASE_MS}ms"), &STAY);
    let id = jobs(&cluster, &["submit", "--queue", "q", "x"]).await.expect(0).stdout.trim().to_owned();
    let job = async || client.jobs().result(id.parse().unwrap()).await.expect("the job").data.job;
    cluster
        .until("the first worker has the job", async || {
            let job = job().await;
            if job.state == State::Running { Ok(()) } else { Err(format!("{job:?}")) }
        })
        .await;
    let _second = Worker::start(&cluster, "q", "W2", LONG_LEASE, &["cat"]);
    ring(&cluster, &client, "q", "two workers", |ring| {
        ring.workers.len() == 2 && ring.phase == Phase::Normal
    })
    .await;
    first.kill9();
    let result = jobs(&cluster, &["result", &id, "--wait", "30s"]).await.expect(0);
    assert_eq!(result.stdout, "x\n");
    let job = job().await;
    assert_eq!((job.worker.as_deref(), job.attempts), (Some("W2"), 2), "{job:?}");
    cluster.equal_hashes().await;
}

/// Joins as a worker that acknowledges all phases before `phase` and then stops responding.
async fn stop_responding_in(cluster: &Cluster, client: &Client, phase: Phase) {
    let join = async |worker: &str| -> u64 {
        let join = json!({"queue": "q", "worker": worker, "lease_ms": BRIEF_LEASE_MS});
        let joined: Value = client.command("jobs", "join", &join).await.expect("a membership").data;
        joined["member"].as_u64().expect("a number")
    };
    let member = join("ghost").await;
    loop {
        let now =
            ring(cluster, client, "q", "a phase waits for the ghost, or the ghost is on the ring", |ring| {
                let own = ring.workers.iter().find(|worker| worker.member == member);
                own.is_some_and(|worker| worker.asked || worker.slots > 0 && ring.phase == Phase::Normal)
            })
            .await;
        match now.phase {
            // The ghost owns slots. When another worker joins, phase 1 waits for the ghost.
            Phase::Normal => {
                join("visitor").await;
                return;
            }
            now if now == phase => return,
            _ => {}
        }
        let acknowledge = json!({"member": member, "epoch": now.epoch, "phase": now.phase});
        client.command::<Value>("jobs", "acknowledge", &acknowledge).await.expect("an acknowledged phase");
    }
}

#[tokio::test]
async fn a_resize_completes_if_a_worker_and_the_primary_die_in_any_phase() {
    let cluster = Cluster::start(3).await;
    let client = client(&cluster);
    let _workers = ["W1", "W2"].map(|name| Worker::start(&cluster, "q", name, LONG_LEASE, &["cat"]));
    let settled = |ring: &RingView| {
        let names: Vec<&str> = ring.workers.iter().map(|worker| worker.name.as_str()).collect();
        let owned: u32 = ring.workers.iter().map(|worker| worker.slots).sum();
        names == ["W1", "W2"] && ring.phase == Phase::Normal && owned == ring.slots
    };
    let before = ring(&cluster, &client, "q", "two workers", settled).await;
    for phase in [Phase::Announce, Phase::Synchronise, Phase::Resume] {
        stop_responding_in(&cluster, &client, phase).await;
        // Only the ghost has not acknowledged the phase. Now kill the primary.
        let waiting = ring(&cluster, &client, "q", "the phase waits only for the ghost", |ring| {
            let asked = ring.workers.iter().filter(|worker| worker.asked);
            ring.phase == phase && asked.map(|worker| worker.name.as_str()).eq(["ghost"])
        })
        .await;
        let primary = cluster.primary().await;
        cluster.kill9(&primary);
        let after = ring(&cluster, &client, "q", "the new primary answers", |_| true).await;
        if after.phase == phase {
            assert_eq!(after.epoch, waiting.epoch, "the same resize continues");
        }
        cluster.restart(&primary).await;
        let after = ring(&cluster, &client, "q", "the resize is complete, without the ghost", settled).await;
        assert!(after.epoch > waiting.epoch, "{after:?}");
        let owns =
            |ring: &RingView| ring.workers.iter().map(|worker| worker.owns.clone()).collect::<Vec<_>>();
        assert_eq!(owns(&after), owns(&before), "both workers own the same slots as before");
        // The workers still run jobs.
        for key in ["a", "b", "c", "d"] {
            let words = ["submit", "--queue", "q", "--key", key, "--wait", "30s", key];
            assert_eq!(jobs(&cluster, &words).await.expect(0).stdout, format!("{key}\n"));
        }
    }
    cluster.equal_hashes().await;
}
