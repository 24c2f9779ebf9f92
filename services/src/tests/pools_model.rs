//! Workers with several jobs, whose replies get lost and whose handlers hang. No two handlers of one key run
//! together, each key's jobs complete in order, and the queue drains.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use quorate_machine::delta::Command;
use quorate_testing::Replicas;
use serde_json::{Value, json};

use super::{as_json, registry, tick};

const LEASE_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy)]
enum Step {
    Submit {
        key: Option<u8>,
    },
    Take {
        count: u32,
        is_lost: bool,
    },
    Renew {
        takes_jobs: bool,
    },
    End(Index, End),
    Cancel(Index),
    /// The other worker stalls for some seconds, while a third one joins and leaves.
    Stall,
    /// Sets or removes a rate limit.
    Limit {
        per_key: bool,
        is_on: bool,
    },
    /// The worker exits, with or without leaving, and another one starts.
    Replace {
        leaves: bool,
    },
}

#[derive(Debug, Clone, Copy)]
enum End {
    Complete,
    Fail,
    Postpone,
    /// The attempt fails, and its handler runs on.
    TimeOut,
    /// The handler ends without a report.
    Drop,
}

fn step() -> impl Strategy<Value = Step> {
    let end = prop::sample::select(&[End::Complete, End::Fail, End::Postpone, End::TimeOut, End::Drop]);
    prop_oneof![
        5 => prop::option::weighted(0.7, 0..4_u8).prop_map(|key| Step::Submit { key }),
        5 => (1..9_u32, prop::bool::weighted(0.3)).prop_map(|(count, is_lost)| Step::Take { count, is_lost }),
        4 => prop::bool::weighted(0.8).prop_map(|takes_jobs| Step::Renew { takes_jobs }),
        6 => (any::<Index>(), end).prop_map(|(index, end)| Step::End(index, end)),
        1 => any::<Index>().prop_map(Step::Cancel),
        1 => Just(Step::Stall),
        1 => any::<(bool, bool)>().prop_map(|(per_key, is_on)| Step::Limit { per_key, is_on }),
        1 => any::<bool>().prop_map(|leaves| Step::Replace { leaves }),
    ]
}

#[derive(Default)]
struct Worker {
    member: Value,
    after: u64,
    /// The jobs whose handlers run.
    running: Vec<Value>,
}

struct World {
    replicas: Replicas,
    time: u64,
    workers: [Worker; 2],
    joins: u32,
    submitted: Vec<u64>,
    /// The last completed job of each key.
    completed: BTreeMap<String, u64>,
}

impl World {
    fn new() -> Self {
        let (workers, submitted, completed) = Default::default();
        let mut world =
            Self { replicas: Replicas::new(registry()), time: 0, workers, joins: 0, submitted, completed };
        world.join(0);
        world.join(1);
        world
    }

    fn post(&mut self, path: &str, fields: &Value) -> Result<Value, String> {
        let (service, name) = path.split_once('/').unwrap();
        let body = self.replicas.encode(service, name, &fields.to_string()).unwrap();
        let service = self.replicas.registry().resolve(service).unwrap().name();
        let result = self.replicas.apply(self.time, &[Command::sessionless(service, body)]).remove(0).result;
        as_json(self.replicas.registry(), service, &result)
    }

    fn join(&mut self, at: usize) {
        self.joins += 1;
        let fields = json!({"worker": format!("W{}", self.joins), "lease_ms": LEASE_MS});
        let member = self.post("jobs/join", &fields).unwrap()["member"].take();
        self.workers[at] = Worker { member, ..Worker::default() };
    }

    fn renew(&mut self, at: usize, takes_jobs: bool) {
        let Worker { member, after, running } = &self.workers[at];
        let (member, running) = (member.clone(), Vec::from_iter(running.iter().map(|job| &job["token"])));
        let fields = json!({"member": member, "after": after, "running": running, "takes_jobs": takes_jobs});
        let mut standing = self.post("queues/renew", &fields).unwrap()["standing"].take();
        while standing["asked"] == true {
            let fields = json!({"member": member, "epoch": standing["epoch"], "phase": standing["phase"]});
            standing = self.post("jobs/acknowledge", &fields).unwrap();
        }
    }

    fn take(&mut self, at: usize, count: u32, is_lost: bool) {
        let Worker { member, after, .. } = &self.workers[at];
        let fields = json!({"member": member, "after": after, "count": count});
        let taken = self.post("queues/take", &fields).unwrap();
        if is_lost {
            return;
        }
        self.workers[at].after = taken["after"].as_u64().unwrap();
        for job in taken["jobs"].as_array().unwrap() {
            let mut running = self.workers.iter().flat_map(|worker| &worker.running);
            let rival = running
                .find(|it| it["token"] == job["token"] || it["key"].is_string() && it["key"] == job["key"]);
            assert_eq!(rival, None, "{job}");
            self.workers[at].running.push(job.clone());
        }
    }

    fn end(&mut self, at: usize, index: usize, end: End) {
        let job = self.workers[at].running.remove(index);
        let (id, token) = (&job["id"], &job["token"]);
        let (path, fields) = match end {
            End::Complete => ("jobs/complete", json!({"id": id, "token": token})),
            End::Fail => ("queues/fail", json!({"id": id, "token": token, "error": "x", "traceback": "y"})),
            End::TimeOut => {
                ("queues/fail", json!({"id": id, "token": token, "error": "x", "still_running": true}))
            }
            End::Postpone => ("queues/postpone", json!({"id": id, "token": token, "delay_ms": 0})),
            End::Drop => return,
        };
        let reply = self.post(path, &fields);
        assert!(reply.as_ref().err().is_none_or(|code| code == "stale_token"), "{reply:?}");
        match (end, job["key"].as_str()) {
            (End::TimeOut, _) => self.workers[at].running.push(job),
            (End::Complete, Some(key)) if reply.is_ok() => {
                let earlier = self.completed.insert(key.to_owned(), id.as_u64().unwrap());
                assert!(earlier < id.as_u64(), "{job} after {earlier:?}");
            }
            _ => {}
        }
    }

    fn replace(&mut self, at: usize, leaves: bool) {
        self.workers[at].running.clear();
        if leaves {
            self.post("jobs/leave", &json!({"member": self.workers[at].member})).unwrap();
        } else {
            // Each step can begin a phase, which limits the lease of the other worker too.
            for _ in 0..4 {
                self.renew(1 - at, true);
                self.wait(LEASE_MS / 3);
            }
        }
        self.join(at);
    }

    fn run(&mut self, at: usize, step: Step) {
        let running = self.workers[at].running.len();
        match step {
            Step::Submit { key } => {
                let key = key.map(|key| key.to_string());
                let fields = json!({"payload": "", "key": key, "backoff_ms": 0, "attempts": 3});
                let id = self.post("queues/enqueue", &fields).map(|reply| reply["id"].as_u64().unwrap());
                self.submitted.extend(id);
            }
            Step::Take { count, is_lost } => self.take(at, count, is_lost),
            Step::Renew { takes_jobs } => self.renew(at, takes_jobs),
            Step::End(index, end) if running > 0 => self.end(at, index.index(running), end),
            Step::Cancel(index) if !self.submitted.is_empty() => {
                _ = self.post("jobs/cancel", &json!({"id": index.get(&self.submitted)}));
            }
            Step::Replace { leaves } => self.replace(at, leaves),
            Step::Stall => {
                let visitor = self.post("jobs/join", &json!({"worker": "V", "lease_ms": LEASE_MS})).unwrap();
                self.work_alone(at, 2);
                self.post("jobs/leave", &json!({"member": visitor["member"]})).unwrap();
                self.work_alone(at, 1);
                self.renew(1 - at, true);
            }
            Step::Limit { per_key, is_on } => {
                let limit = is_on.then(|| json!({"rate": 2, "per_ms": 1_000}));
                self.post("queues/limit", &json!({"limit": limit, "per_key": per_key})).unwrap();
            }
            Step::End(..) | Step::Cancel(_) => {}
        }
    }

    fn wait(&mut self, millis: u64) {
        self.time += millis;
        self.replicas.apply(self.time, &[tick()]);
    }

    /// One worker keeps taking jobs. In each round, a phase can pass over the others.
    fn work_alone(&mut self, at: usize, rounds: usize) {
        for _ in 0..rounds {
            self.renew(at, true);
            self.wait(2_000);
            self.renew(at, true);
            self.take(at, 8, false);
        }
    }

    fn submit(&mut self, count: usize) {
        for _ in 0..count {
            self.run(0, Step::Submit { key: None });
        }
    }

    fn complete_all(&mut self, at: usize) {
        while !self.workers[at].running.is_empty() {
            self.end(at, 0, End::Complete);
        }
    }

    /// The first worker takes jobs, and completes them unless one of the `killers` is among them. Returns
    /// their number.
    fn work(&mut self, killers: &[u64]) -> usize {
        self.renew(0, true);
        self.take(0, 8, false);
        let taken = self.workers[0].running.len();
        if self.workers[0].running.iter().any(|job| killers.iter().any(|id| job["id"] == *id)) {
            self.replace(0, false);
        }
        self.complete_all(0);
        taken
    }

    fn field_of_all(&self, field: &str) -> Value {
        let result = |id| self.replicas.query("jobs", "result", &format!("id={id}")).unwrap();
        self.submitted.iter().map(|id| result(id).parse::<Value>().unwrap()[field].take()).collect()
    }

    fn open_jobs(&self) -> u64 {
        let queues: Value = self.replicas.query("jobs", "queues", "").unwrap().parse().unwrap();
        let counts =
            ["waiting", "delayed", "ready", "running"].map(|state| &queues["queues"][0]["jobs"][state]);
        counts.iter().map(|count| count.as_u64().unwrap()).sum()
    }
}

#[test]
fn jobs_that_kill_their_workers_are_the_only_dead_letters() {
    // The second one arrives in each round in turn.
    for arrival in 0..8 {
        let mut world = World::new();
        world.submit(5);
        for round in 0..20 {
            world.submit(usize::from(round == arrival));
            world.work(&[3, 6]);
        }
        assert_eq!(world.field_of_all("state"), json!(["done", "done", "dead", "done", "done", "dead"]));
    }
}

#[test]
fn suspects_run_in_ever_smaller_groups_until_a_retry() {
    let mut world = World::new();
    world.submit(8);
    assert_eq!([(); 9].map(|()| world.work(&[8])), [8, 8, 8, 2, 2, 2, 2, 1, 1]);
    world.post("jobs/retry", &json!({"id": 8})).unwrap();
    world.submit(5);
    assert_eq!(world.work(&[]), 6);
}

#[test]
fn a_suspect_waits_only_for_a_while_for_a_job_that_never_ends() {
    let mut world = World::new();
    world.submit(3);
    world.take(1, 1, false);
    assert_eq!([(); 3].map(|()| world.work(&[3])), [2; 3]);
    world.post("jobs/leave", &json!({"member": world.workers[0].member})).unwrap();
    let held = [(); 4].map(|()| {
        world.renew(1, true);
        world.take(1, 8, false);
        world.time += LEASE_MS / 3;
        world.workers[1].running.len()
    });
    assert_eq!(held, [1, 1, 2, 2]);
}

#[test]
fn a_crash_loop_with_new_names_starves_no_key() {
    for has_healthy_worker in [false, true] {
        let mut world = World::new();
        // The jobs arrive when the loop has run for a lease.
        for round in 0..16 {
            for key in (0..6).filter(|_| round == 4) {
                world.run(0, Step::Submit { key: Some(key) });
            }
            world.join(0);
            for at in (0..=usize::from(has_healthy_worker)).cycle().take(6) {
                world.renew(at, true);
                world.take(at, 8, false);
                world.complete_all(at);
            }
            world.wait(LEASE_MS / 3);
        }
        assert_eq!(world.open_jobs(), 0, "with a healthy worker: {has_healthy_worker}");
    }
}

#[test]
fn a_resize_waits_for_no_dead_worker_and_only_its_keys_do() {
    only_the_keys_of_a_dead_worker_wait(World::new());
}

#[test]
fn a_worker_that_was_once_slow_is_passed_over_when_it_dies() {
    let mut world = World::new();
    world.run(1, Step::Stall);
    only_the_keys_of_a_dead_worker_wait(world);
}

fn only_the_keys_of_a_dead_worker_wait(mut world: World) {
    for at in [0, 1].repeat(8) {
        world.renew(at, true);
    }
    // The first worker dies, and the second one restarts.
    world.replace(1, true);
    for key in 0..6 {
        world.run(1, Step::Submit { key: Some(key) });
    }
    world.work_alone(1, 1);
    let taken = world.workers[1].running.len();
    assert!((1..6).contains(&taken), "{taken}");
    world.complete_all(1);
    world.work_alone(1, (LEASE_MS / 2_000) as usize);
    assert_eq!(taken + world.workers[1].running.len(), 6);
}

#[test]
fn only_the_last_heartbeat_of_a_stopping_worker_saves_its_attempts() {
    for (last, attempts) in [(true, 0), (false, 1)] {
        let mut world = World::new();
        world.run(0, Step::Submit { key: None });
        world.take(0, 1, false);
        let renew = json!({"member": world.workers[0].member, "takes_jobs": false, "last": last});
        world.post("queues/renew", &renew).unwrap();
        world.replace(0, false);
        assert_eq!(world.field_of_all("state"), json!(["ready"]));
        assert_eq!(world.field_of_all("attempts"), json!([attempts]));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn keys_stay_exclusive_and_in_order_and_the_queue_drains(steps in vec((0..2_usize, step()), 1..120)) {
        let mut world = World::new();
        for (at, step) in steps {
            world.run(at, step);
        }
        for at in (0..2).cycle().take(200) {
            if world.open_jobs() == 0 {
                break;
            }
            world.wait(500);
            world.complete_all(at);
            world.renew(at, true);
            world.take(at, 8, false);
        }
        prop_assert_eq!(world.open_jobs(), 0);
    }
}

#[test]
fn under_a_rate_limit_a_distant_worker_gets_its_turns() {
    let mut world = World::new();
    for at in [0, 1].repeat(3) {
        world.renew(at, true);
    }
    world.run(0, Step::Limit { per_key: false, is_on: true });
    for key in (0..6).cycle().take(60) {
        world.run(0, Step::Submit { key: Some(key) });
    }
    let mut starts = [0, 0];
    // The first worker asks at each moment, and the second one only every 50 ms.
    for moment in 0..500 {
        world.wait(10);
        for at in [0, 1].into_iter().take(if moment % 5 == 2 { 2 } else { 1 }) {
            world.take(at, 1, false);
            starts[at] += world.workers[at].running.len();
            world.complete_all(at);
        }
    }
    assert!(starts[0] >= 2 && starts[1] >= 2, "{starts:?}");
}
