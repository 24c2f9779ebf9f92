//! Tests of what depends on the cluster version, and what other tests need from the private tables.
//! `testdata/jobs*` covers the rest.

use quorate_machine::Registry;
use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, DeltaResult, SYSTEM_SERVICE};
use quorate_machine::versions::{VERSION_3, VERSION_5, Versions};
use quorate_service::{Context, Tables, codec};
use quorate_testing::Replicas;
use serde_json::{Value, json};

use super::{Global, Jobs, QueueEditor, Reply, STATE};

/// Counts `more` queues that do not exist.
pub(crate) fn count_queues(tables: &mut Tables<'_>, more: u64) {
    let all = tables.get(&STATE, &()).unwrap_or_default();
    tables.put(&STATE, &(), &Global { queues: all.queues + more, ..all });
}

/// Counts dead letters and ended jobs that the queue `default` does not have.
pub(crate) fn count_jobs(tables: &mut Tables<'_>, context: &mut Context<'_>, dead: u64, kept: u64) {
    let mut editor = QueueEditor::open(tables, context, "default");
    editor.queue.counts.dead += dead;
    editor.queue.kept += kept;
    editor.close();
}

/// A cluster with one job, whose id is 1.
struct Cluster {
    replicas: Replicas,
    time: u64,
}

impl Cluster {
    fn at_version(cluster: u32) -> Self {
        let registry = Registry::new().with(Jobs);
        let versions = Versions { cluster, ..registry.versions().clone() };
        let mut cluster = Self { replicas: Replicas::with_versions(registry, &versions), time: 0 };
        cluster.post("submit", json!({"payload": "x", "attempts": 100}));
        cluster
    }

    fn post(&mut self, command: &str, fields: Value) -> Reply {
        let body = self.replicas.encode("jobs", command, &fields.to_string()).unwrap();
        match self.replicas.apply(self.time, &[Command::sessionless("jobs", body)]).remove(0).result {
            DeltaResult::Reply(reply) => codec::decode(&reply).unwrap(),
            other => panic!("{command}: {other:?}"),
        }
    }

    fn system(&mut self, command: &SystemCommand) {
        self.replicas.apply(self.time, &[Command::sessionless(SYSTEM_SERVICE, codec::encode(command))]);
    }

    /// A new worker claims the job, and finds the progress `found`. It reports `reported`. Returns
    /// its member id and its fencing token.
    #[track_caller]
    fn attempt(&mut self, found: &str, reported: &str) -> (u64, u64) {
        let joined = self.post("join", json!({"worker": "W", "lease_ms": 1_000}));
        let Reply::Standing(standing) = joined else { panic!("{joined:?}") };
        let member = standing.member;
        let claimed = self.post("claim", json!({"member": member}));
        let Reply::Claimed { job: Some(claim), .. } = claimed else { panic!("{claimed:?}") };
        let job: Value =
            serde_json::from_str(&self.replicas.query("jobs", "status", "id=1").unwrap()).unwrap();
        assert_eq!(job["progress"], found);
        self.post("heartbeat", json!({"member": member, "token": claim.token, "progress": reported}));
        (member, claim.token)
    }

    fn let_the_lease_end(&mut self) {
        self.time += 1_000;
        self.system(&SystemCommand::Tick);
    }
}

#[test]
fn progress_outlasts_every_end_of_an_attempt() {
    let mut cluster = Cluster::at_version(VERSION_3);
    cluster.attempt("", "20");
    cluster.let_the_lease_end();
    // This worker dies before it reports anything.
    cluster.attempt("20", "");
    cluster.let_the_lease_end();
    let (member, _) = cluster.attempt("20", "40");
    cluster.post("leave", json!({"member": member}));

    // A resize takes the job from a worker that does not announce it.
    let (member, _) = cluster.attempt("40", "50");
    let Reply::Standing(ring) = cluster.post("heartbeat", json!({"member": member})) else { panic!() };
    for phase in [2, 3] {
        cluster.post("acknowledge", json!({"member": member, "epoch": ring.epoch, "phase": phase}));
    }
    cluster.post("join", json!({"worker": "other", "lease_ms": 1_000}));
    let announced =
        cluster.post("acknowledge", json!({"member": member, "epoch": ring.epoch + 1, "phase": 1}));
    assert!(matches!(announced, Reply::Standing(standing) if standing.token == 0), "{announced:?}");
    cluster.let_the_lease_end();

    let (member, token) = cluster.attempt("50", "60");
    cluster.post("fail", json!({"id": 1, "token": token, "error": "e", "last": true}));
    cluster.post("heartbeat", json!({"member": member, "token": token, "progress": "too late"}));
    cluster.post("leave", json!({"member": member}));
    cluster.post("retry", json!({"id": 1}));
    cluster.attempt("60", "");
}

#[test]
fn a_claim_clears_the_progress_until_version_3_is_finalized() {
    let mut cluster = Cluster::at_version(VERSION_3 - 1);
    cluster.attempt("", "20");
    cluster.let_the_lease_end();
    cluster.attempt("", "40");
    cluster.let_the_lease_end();
    cluster.system(&SystemCommand::Finalize(cluster.replicas.registry().versions().clone()));
    cluster.attempt("40", "");
}

#[test]
fn finished_jobs_make_room_before_the_cluster_is_full() {
    let mut cluster = Cluster::at_version(VERSION_5);
    cluster.system(&SystemCommand::Set { name: "max-state-size".to_owned(), value: "2MiB".to_owned() });
    let is_kept =
        |cluster: &Cluster, id: u64| cluster.replicas.query("jobs", "status", &format!("id={id}")).is_ok();
    let command = |cluster: &Cluster, name, fields: Value| {
        Command::sessionless("jobs", cluster.replicas.encode("jobs", name, &fields.to_string()).unwrap())
    };
    for first in (2..2_500_u64).step_by(100) {
        let submit = command(&cluster, "submit", json!({"payload": "x".repeat(1 << 10)}));
        let cancel = |id| command(&cluster, "cancel", json!({"id": id}));
        let commands = Vec::from_iter((first..first + 100).flat_map(|id| [submit.clone(), cancel(id)]));
        let outcomes = cluster.replicas.apply(0, &commands);
        assert!(outcomes.iter().all(|outcome| matches!(outcome.result, DeltaResult::Reply(_))), "{first}");
        let oldest = (first + 100).saturating_sub(1_000).max(2);
        assert!(is_kept(&cluster, oldest), "too few of {first} jobs are kept");
    }
    assert!(!is_kept(&cluster, 2));
}
