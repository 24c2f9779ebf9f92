//! One command or tick does a bounded amount of work, and later ticks do the rest.

use quorate_machine::delta::Command;
use quorate_testing::Replicas;
use serde_json::{Value, json};

use super::{as_json, registry, tick};
use crate::exchange::MAX_LOAD;
use crate::queues::MAX_CONCURRENCY;

const LEASE_MS: u64 = 60_000;

struct Cluster {
    replicas: Replicas,
    time: u64,
}

impl Cluster {
    fn new() -> Self {
        Self { replicas: Replicas::new(registry()), time: 0 }
    }

    /// Applies the commands in one entry, and returns the last reply.
    fn post_all(&mut self, path: &str, all: impl IntoIterator<Item = Value>) -> Result<Value, String> {
        let (service, name) = path.split_once('/').unwrap();
        let service = self.replicas.registry().resolve(service).unwrap().name();
        let encode = |fields: Value| self.replicas.encode(service, name, &fields.to_string()).unwrap();
        let commands = Vec::from_iter(all.into_iter().map(|it| Command::sessionless(service, encode(it))));
        let entries = commands.chunks(500).map(|entry| self.replicas.apply(self.time, entry));
        let last = entries.last().unwrap().pop().unwrap();
        as_json(self.replicas.registry(), service, &last.result)
    }

    fn post(&mut self, path: &str, fields: Value) -> Value {
        self.post_all(path, [fields]).unwrap()
    }

    fn submit(&mut self, count: u64, job: impl Fn(u64) -> Value) {
        self.post_all("queues/enqueue", (0..count).map(job)).unwrap();
    }

    /// Joins the queue, which has no other worker, and takes as many jobs as it can.
    fn take_all(&mut self, queue: &str) -> Vec<Value> {
        let mut standing =
            self.post("jobs/join", json!({"queue": queue, "worker": "W", "lease_ms": LEASE_MS}));
        let member = standing["member"].clone();
        while standing["asked"] == true {
            let phase = json!({"member": member, "epoch": standing["epoch"], "phase": standing["phase"]});
            standing = self.post("jobs/acknowledge", phase);
        }
        let mut jobs = Vec::new();
        let mut after = json!(0);
        loop {
            let take = json!({"queue": queue, "member": member, "after": after, "count": MAX_CONCURRENCY});
            let mut taken = self.post("queues/take", take);
            after = taken["after"].take();
            match taken["jobs"].as_array().unwrap().as_slice() {
                [] => return jobs,
                more => jobs.extend_from_slice(more),
            }
        }
    }

    fn tick_after(&mut self, millis: u64) {
        self.time += millis;
        self.replicas.apply(self.time, &[tick()]);
    }

    /// The number of jobs in this state, in all queues.
    fn count(&self, state: &str) -> u64 {
        let answer: Value = self.replicas.query("jobs", "queues", "").unwrap().parse().unwrap();
        answer["queues"].as_array().unwrap().iter().map(|queue| queue["jobs"][state].as_u64().unwrap()).sum()
    }

    fn counts_after_ticks<const N: usize>(&mut self, state: &str) -> [u64; N] {
        [(); N].map(|()| {
            self.tick_after(1);
            self.count(state)
        })
    }
}

#[test]
fn ticks_make_delayed_jobs_ready_in_portions() {
    let mut cluster = Cluster::new();
    cluster.submit(1_025, |_| json!({"payload": "", "delay_ms": 1}));
    assert_eq!(cluster.counts_after_ticks("ready"), [512, 1_024, 1_025]);
}

#[test]
fn a_worker_holds_a_bounded_number_of_jobs_and_a_tick_returns_those_of_one_such_worker() {
    let mut cluster = Cluster::new();
    let most = u64::from(MAX_CONCURRENCY);
    for (queue, jobs, held) in [("large", most + 1, most), ("small", 1, 1)] {
        cluster.submit(jobs, |_| json!({"queue": queue, "payload": ""}));
        assert_eq!(cluster.take_all(queue).len() as u64, held);
    }
    cluster.time += LEASE_MS;
    assert_eq!(cluster.counts_after_ticks("running"), [1, 0]);
}

#[test]
fn ticks_finish_a_large_purge() {
    let mut cluster = Cluster::new();
    cluster.submit(600, |_| json!({"payload": ""}));
    cluster.post_all("jobs/cancel", (1..=600).map(|id| json!({"id": id}))).unwrap();
    cluster.post("jobs/purge", json!({"queue": "default"}));
    let kept = [(); 3].map(|()| {
        cluster.tick_after(1);
        (1..=600).filter(|id| cluster.replicas.query("jobs", "status", &format!("id={id}")).is_ok()).count()
    });
    assert_eq!([kept[0] - kept[1], kept[2]], [256, 0]);
}

#[test]
fn ticks_release_the_jobs_of_a_removed_rate_limit_in_portions() {
    let mut cluster = Cluster::new();
    let limit = json!({"rate": 1, "per_ms": 3_600_000});
    cluster.post("queues/limit", json!({"limit": limit, "per_key": true}));
    cluster.submit(2 * 129, |n| json!({"payload": "", "key": format!("k{}", n % 129)}));
    let taken = cluster.take_all("default");
    let completions = taken.iter().map(|job| json!({"id": job["id"], "token": job["token"]}));
    cluster.post_all("jobs/complete", completions).unwrap();
    assert_eq!(cluster.count("delayed"), 129);

    cluster.post("queues/limit", json!({"limit": null, "per_key": true}));
    assert_eq!(cluster.count("ready"), 64);
    assert_eq!(cluster.counts_after_ticks("ready"), [128, 129]);
}

#[test]
fn only_the_first_dead_letters_keep_their_tracebacks() {
    let mut cluster = Cluster::new();
    cluster.submit(1_001, |_| json!({"payload": "", "attempts": 1}));
    let failure =
        |job: Value| json!({"id": job["id"], "token": job["token"], "error": "x", "traceback": "y"});
    let taken = cluster.take_all("default");
    cluster.post_all("queues/fail", taken.into_iter().map(failure)).unwrap();
    let traceback = |id| {
        let result = cluster.replicas.query("jobs", "result", &format!("id={id}")).unwrap();
        result.parse::<Value>().unwrap()["traceback"].take()
    };
    assert_eq!([traceback(1_000), traceback(1_001)], [json!("y"), json!(null)]);
}

#[test]
fn a_load_has_a_bounded_number_of_stocks() {
    let mut cluster = Cluster::new();
    let load = |count: usize| {
        let stock = |n| json!({"name": format!("S{n}"), "price": 1, "quantity": 1});
        json!({"stocks": Vec::from_iter((0..count).map(stock))})
    };
    assert_eq!(cluster.post_all("exchange/load", [load(MAX_LOAD + 1)]), Err("bad_catalog".to_owned()));
    assert_eq!(cluster.post("exchange/load", load(MAX_LOAD))["stocks"], MAX_LOAD);
}
