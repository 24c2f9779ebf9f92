//! The tokens of jobs as fences, and what `finalize` and a restore do to jobs and tokens.

use quorate_machine::delta::{Command, DeltaResult};
use quorate_machine::versions::{VERSION_3, VERSION_4, Versions};
use quorate_machine::{Registry, SystemCommand, envelope};
use quorate_testing::Replicas;
use serde_json::{Value, json};

use super::{as_json, registry, reply_in, system};
use crate::counter::Counter;
use crate::jobs::Jobs;

/// A cluster with one worker, which owns all keys.
struct Cluster {
    replicas: Replicas,
    member: Value,
}

impl Cluster {
    fn new(registry: Registry, cluster: u32) -> Self {
        let versions = Versions { cluster, ..registry.versions().clone() };
        let mut cluster =
            Self { replicas: Replicas::with_versions(registry, &versions), member: Value::Null };
        cluster.join();
        cluster
    }

    fn join(&mut self) {
        let joined = self.post("jobs/join", json!({"worker": "W", "lease_ms": 1_000}));
        self.member = joined["member"].clone();
        for phase in [2, 3] {
            self.post(
                "jobs/acknowledge",
                json!({"member": self.member, "epoch": joined["epoch"], "phase": phase}),
            );
        }
    }

    fn command(&self, path: &str, fields: &Value) -> Command {
        let (service, name) = path.split_once('/').unwrap();
        let body = self.replicas.encode(service, name, &fields.to_string()).unwrap();
        Command::sessionless(self.replicas.registry().resolve(service).unwrap().name(), body)
    }

    fn apply(&mut self, command: Command) -> DeltaResult {
        self.replicas.apply(0, &[command]).remove(0).result
    }

    fn post(&mut self, path: &str, fields: Value) -> Value {
        let command = self.command(path, &fields);
        let result = self.apply(command.clone());
        as_json(self.replicas.registry(), &command.service, &result).unwrap()
    }

    fn get(&self, service: &str, query: &str, params: &str) -> Value {
        self.replicas.query(service, query, params).unwrap().parse().unwrap()
    }

    fn finalize(&mut self) {
        self.apply(system(SystemCommand::Finalize(self.replicas.registry().versions().clone())));
    }

    /// Returns the id of the job, and its token.
    fn claim(&mut self) -> [u64; 2] {
        let claimed = self.post("jobs/claim", json!({"member": self.member}));
        ["id", "token"].map(|field| claimed["job"][field].as_u64().unwrap())
    }

    fn start_job(&mut self) -> [u64; 2] {
        self.post("jobs/submit", json!({"payload": ""}));
        self.claim()
    }

    fn complete(&mut self, [id, token]: [u64; 2]) {
        assert_eq!(self.post("jobs/complete", json!({"id": id, "token": token}))["state"], "done");
    }

    fn lock(&mut self, name: &str) -> u64 {
        self.post("locks/acquire", json!({"name": name}))["token"].as_u64().unwrap()
    }

    fn writes_with(&mut self, token: u64) -> bool {
        let add = Command { fence: Some(token), ..self.command("counter/add", &json!({"amount": 1})) };
        reply_in(&self.apply(add)).inspect_err(|code| assert_eq!(code, "fenced")).is_ok()
    }
}

fn without_locks() -> Registry {
    Registry::new().with(Jobs).with(Counter)
}

#[test]
fn the_token_of_a_job_is_a_fence_without_the_service_for_locks() {
    let mut cluster = Cluster::new(without_locks(), VERSION_4);
    let job @ [_, token] = cluster.start_job();
    assert!(cluster.writes_with(token));
    cluster.complete(job);
    assert!(!cluster.writes_with(token));
}

#[test]
fn no_lock_gets_the_stale_token_of_a_job() {
    let mut cluster = Cluster::new(registry(), VERSION_4);
    let job @ [_, stale] = cluster.start_job();
    cluster.complete(job);
    assert!((0..=stale).all(|name| cluster.lock(&name.to_string()) > stale));
    assert!(!cluster.writes_with(stale));
}

#[test]
fn the_sequence_begins_above_the_earlier_tokens_of_both_kinds() {
    for is_restored in [false, true] {
        let mut cluster = Cluster::new(registry(), VERSION_3);
        if is_restored {
            cluster.replicas.restore(1_000_000_000);
            cluster.join();
        }
        let (lock, job @ [id, token]) = (cluster.lock("old"), cluster.start_job());
        assert_eq!(lock > token, is_restored, "only a restore puts the locks ahead");
        cluster.finalize();
        let new_lock = cluster.lock("new");
        assert!(new_lock > lock.max(token));

        // Both are still held, but a former grant may have had the job's number.
        assert_eq!(cluster.claim(), job);
        assert_eq!([lock, token].map(|token| cluster.writes_with(token)), [true, false]);
        assert_eq!(cluster.get("jobs", "status", &format!("id={id}")).get("fence"), None);
        cluster.complete(job);
        let [_, token] = cluster.start_job();
        assert!(token > new_lock && cluster.writes_with(token));
    }
}

#[test]
fn each_restore_ends_the_fences_of_jobs_and_gives_larger_tokens() {
    let [first, second] = [1_000_000_000, 1_000_001_000].map(|now| {
        let mut cluster = Cluster::new(without_locks(), VERSION_4);
        let [_, old] = cluster.start_job();
        cluster.replicas.restore(now);
        cluster.join();
        let [_, new] = cluster.claim();
        assert!(new > old);
        assert_eq!([old, new].map(|token| cluster.writes_with(token)), [false, true]);
        new
    });
    assert_eq!(second - first, 1_000_000);
}

#[test]
fn the_commands_of_a_completion_apply_once() {
    let mut cluster = Cluster::new(registry(), VERSION_4);
    let job @ [id, token] = cluster.start_job();
    let mut refusal = |token: u64, counter: &str| {
        let complete = cluster.command("jobs/complete", &json!({"id": id, "token": token}));
        let add = cluster.command("counter/add", &json!({"name": counter, "amount": 1}));
        let DeltaResult::Refused(refusal) = cluster.apply(envelope::atomic(&[complete, add], &[])) else {
            return None;
        };
        let (index, refusal) = envelope::split_refusal(&refusal).unwrap();
        Some(format!("{index} {}", refusal.code))
    };
    assert_eq!(refusal(token + 1, "sent").unwrap(), "0 stale_token");
    assert_eq!(refusal(token, "").unwrap(), "1 bad_name");
    assert_eq!(refusal(token, "sent"), None);
    assert_eq!(refusal(token, "sent").unwrap(), "0 already_done");
    assert_eq!(refusal(token + 1, "sent").unwrap(), "0 stale_token");
    cluster.complete(job);
    assert_eq!(cluster.get("counter", "get", "name=sent")["value"], 1);
}

#[test]
fn keyed_jobs_from_before_finalize_start_in_order_after_it() {
    let mut cluster = Cluster::new(registry(), VERSION_3);
    let submit = |cluster: &mut Cluster, keys: std::ops::Range<u32>| {
        for key in keys {
            cluster.post("jobs/submit", json!({"payload": "", "key": key.to_string()}));
        }
    };
    let run = |cluster: &mut Cluster| {
        let job = cluster.claim();
        cluster.complete(job);
        job[0]
    };
    submit(&mut cluster, 0..120);
    assert!(!Vec::from_iter((0..10).map(|_| run(&mut cluster))).is_sorted(), "version 3 takes slots in turn");
    cluster.finalize();
    submit(&mut cluster, 115..125);
    let started = Vec::from_iter((0..120).map(|_| run(&mut cluster)));
    assert!(started.is_sorted(), "{started:?}");
    assert!(!cluster.replicas.rows().iter().any(|(key, _)| key.starts_with(b"jobs\0oldest\0")));
}
