//! The speed of job queues, and the time until the job of a killed worker runs again.

use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_client::{Jobs, NewJob, WINDOW};
use quorate_harness::{Cluster, Process, Setup, cli, ensure, example, ok, story, within};

use crate::report::{spread, target};

const LEASE_MS: u64 = 2_000;

pub(crate) async fn run(rounds: u32) {
    let (count, pause) = if story::quick() { (50, "0") } else { (10_000, "8") };
    let workers = if story::quick() { example("workers") } else { target().join("release/examples/workers") };
    let cluster = &Cluster::with(Setup::bare(3).production_timing()).await;
    let jobs = &cluster.client().build().expect("a client").jobs();
    // For a job with a key, the ring must find a new owner.
    for (kind, flags) in [("plain", ""), ("keyed", "--key k")] {
        let mut times = Vec::new();
        for round in 0..rounds {
            times.push(hand_over(cluster, jobs, &format!("{kind}{round}"), flags).await);
        }
        let [_, median, worst] = spread(times);
        ok!("{rounds} {kind} jobs, from the kill to the next claim: median {median} ms, worst {worst} ms");
        assert!(story::quick() || worst <= LEASE_MS + 1_000, "the lease is only {LEASE_MS} ms");
    }

    let job = |n: u64| NewJob { queue: "many".to_owned(), payload: n.to_string(), ..NewJob::default() };
    for chunk in Vec::from_iter((0..count).map(job)).chunks(WINDOW) {
        jobs.submit_all(chunk).await.expect("a reply");
    }
    let begun = Instant::now();
    let _workers = Vec::from_iter((1..=8).map(|n| work(cluster, "many", &format!("W{n}"), "cat")));
    let done = async || jobs.queue("many").await.expect("a reply").expect("the queue").jobs.done;
    let all_done = async || ensure(done().await == count, "jobs are left");
    within(Duration::from_mins(10), all_done).await.expect("all jobs end");
    let rate = count as f64 / begun.elapsed().as_secs_f64();
    ok!("{count} jobs by 8 workers that run `cat`: {rate:.0} a second");
    for (source, count, pause) in [("a new queue", count, "0"), ("a queue on disk", 6 * count, pause)] {
        let mut command = cluster.tool(&workers);
        command.args([&count.to_string(), "16", pause]);
        let result = cli::run_within(Duration::from_hours(1), command).await.expect(0).stdout;
        ok!("by 16 workers in one process, from {source}: {}", result.trim());
    }
}

/// Kills the worker of a job, and returns the milliseconds until another worker claims it.
async fn hand_over(cluster: &Cluster, jobs: &Jobs, queue: &str, flags: &str) -> u64 {
    let submit = format!("jobs submit --queue {queue} --attempts 1000 {flags} x");
    let id = cluster.cli(&submit).await.expect(0).parse();
    let claimed_by = async |name| {
        let job = jobs.result(id).await.expect("a reply").data.job;
        job.claimed_ms.filter(|_| job.worker.as_deref() == Some(name)).ok_or(format!("{job:?}"))
    };
    let victim = work(cluster, queue, "victim", "sleep 600");
    cluster.until("the first worker claims the job", async || claimed_by("victim").await).await;
    let other = work(cluster, queue, "other", "sleep 600");
    let members = async || jobs.ring(queue).await.expect("a reply").data.workers.len();
    cluster.until("another worker joins", async || ensure(members().await == 2, other.tail())).await;
    let killed = UNIX_EPOCH.elapsed().expect("a clock").as_millis() as u64;
    victim.kill9();
    let claimed = cluster.until("the other worker claims it", async || claimed_by("other").await).await;
    claimed.saturating_sub(killed)
}

fn work(cluster: &Cluster, queue: &str, name: &str, program: &str) -> Process {
    let line = format!("jobs work --queue {queue} --name {name} --lease {LEASE_MS}ms --quiet -- {program}");
    cluster.spawn(name, &Vec::from_iter(line.split(' ')))
}
