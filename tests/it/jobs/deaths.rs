//! Workers join, leave, hang and die while servers are killed too.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::{Client, NewJob, Position, WINDOW};
use quorate_harness::{Cluster, Signal};
use quorate_services::jobs::{JobRow, State};

use super::{STAY, client, ring, start_worker};

/// Number of jobs in the long test. `QUORATE_TEST_JOBS` sets another one, above 100. Half of the
/// jobs have one of `KEYS` keys.
const JOBS: usize = 600;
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
    let worker = start_worker(cluster, "work", "lost", "2s", &STAY);
    ring(cluster, "work", "it has a job", |ring| ring.workers.iter().any(|w| w.job.is_some())).await;
    worker.kill9();
}

#[tokio::test]
async fn jobs_are_done_once_while_servers_and_workers_die() {
    let count = std::env::var("QUORATE_TEST_JOBS").map_or(JOBS, |count| count.parse().expect("a number"));
    let cluster = Cluster::for_failover().await;
    let client = client(&cluster);
    let start = |n: usize| start_worker(&cluster, "work", &format!("W{n}"), "2s", &["cat"]);
    let mut workers = BTreeMap::new();
    let from = client.counter("mark").add(1).await.unwrap().data.revision;
    let watched = tokio::spawn(done_in_order(super::client(&cluster), from, count));
    for (at, batch) in (0..count).map(work).collect::<Vec<_>>().chunks(WINDOW.min(count / 2)).enumerate() {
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
                ring(&cluster, "work", "the stopped worker is evicted", |ring| {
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
    let order =
        tokio::time::timeout(Duration::from_secs(120), watched).await.expect("all jobs done").unwrap();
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
    assert!(attempts as usize > count, "no worker was lost during a job, so the test shows nothing");
}
