//! The services after a restore: data stays, and everything that clients held ends.

use quorate_machine::delta::{Command, DeltaResult, encode_entry};
use quorate_machine::{GAP, Machine, Succession, SystemCommand, id_base};
use quorate_service::tables::MemRows;
use serde_json::{Value, json};

use super::{as_json, open, registry, session_in, system};

/// A cluster of one replica, with one client.
struct Cluster {
    machine: Machine,
    rows: MemRows,
    session: u64,
    sequence: u64,
}

impl Cluster {
    fn new() -> Self {
        let rows = MemRows::default();
        let machine = Machine::new(registry(), &rows, 0, 0).unwrap();
        let init = SystemCommand::Init { base: id_base(0), versions: machine.registry().versions().clone() };
        let mut cluster = Self { machine, rows, session: 0, sequence: 0 };
        cluster.apply(system(init));
        cluster.open_session();
        cluster
    }

    fn apply(&mut self, command: Command) -> DeltaResult {
        self.machine.apply(&mut self.rows, &encode_entry(0, &[command])).unwrap().remove(0).result
    }

    fn open_session(&mut self) {
        (self.session, self.sequence) = (session_in(&self.apply(open())), 0);
    }

    fn send(&mut self, service: &'static str, command: &str, fields: Value) -> DeltaResult {
        let erased = self.machine.registry().get(service).unwrap();
        let body = erased.command_from_json(command, fields.to_string().as_bytes()).unwrap();
        self.sequence += 1;
        let (session, sequence) = (self.session, self.sequence);
        self.apply(Command { session, sequence, ..Command::sessionless(service, body) })
    }

    /// Returns the reply, or the code of the refusal.
    fn post(&mut self, service: &'static str, command: &str, fields: Value) -> Result<Value, String> {
        let result = self.send(service, command, fields);
        as_json(self.machine.registry(), service, &result)
    }

    fn get(&self, service: &str, query: &str) -> Value {
        serde_json::from_slice(&self.machine.reader(&self.rows).query(service, query, "").unwrap()).unwrap()
    }

    /// Returns the id of the new member.
    fn join(&mut self, worker: &str) -> Value {
        self.post("jobs", "join", json!({"worker": worker, "lease_ms": 1_000})).unwrap()["member"].take()
    }

    fn reopen_at(&mut self, time: u64) {
        self.machine.settle(&mut self.rows).unwrap();
        self.machine = Machine::new(registry(), &self.rows, self.machine.revision(), time).unwrap();
    }

    fn restore(&mut self) {
        self.reopen_at(0);
        self.machine.succeed(&mut self.rows, Succession::default(), 0).unwrap();
        self.reopen_at(0);
    }
}

#[test]
fn a_running_job_needs_a_new_claim_and_loses_no_attempt() {
    let mut cluster = Cluster::new();
    cluster.post("jobs", "submit", json!({"payload": "old", "attempts": 1})).unwrap();
    // The ring is in the middle of a resize.
    let [member, ..] = ["W1", "W2", "W3"].map(|worker| cluster.join(worker));
    let old = cluster.post("jobs", "claim", json!({"member": member})).unwrap()["job"].take();

    cluster.restore();
    let reader = cluster.machine.reader(&cluster.rows);
    assert_eq!(
        [reader.next_deadline(), reader.next_uptime_deadline()],
        [Ok(None), Ok(None)],
        "a lease is left"
    );
    cluster.open_session();
    let complete = |claim: &Value| json!({"id": claim["id"], "token": claim["token"]});
    assert_eq!(cluster.post("jobs", "complete", complete(&old)).unwrap_err(), "stale_token");
    assert_eq!(cluster.post("jobs", "claim", json!({"member": member})).unwrap_err(), "unknown_member");

    let later = cluster.post("jobs", "submit", json!({"payload": "new"})).unwrap();
    assert!(later["id"].as_u64().unwrap() > old["id"].as_u64().unwrap() + GAP);
    let member = cluster.join("W1");
    let new = cluster.post("jobs", "claim", json!({"member": member})).unwrap()["job"].take();
    assert_eq!(new["id"], old["id"]);
    assert_eq!(new["attempt"], 1);
    assert!(new["token"].as_u64().unwrap() > old["token"].as_u64().unwrap() + GAP);
    assert_eq!(cluster.post("jobs", "complete", complete(&old)).unwrap_err(), "stale_token");
    assert_eq!(cluster.post("jobs", "complete", complete(&new)).unwrap()["state"], "done");

    // Claims and lists cross the gap in the ids.
    assert_eq!(cluster.post("jobs", "claim", json!({"member": member})).unwrap()["job"]["id"], later["id"]);
    assert_eq!(cluster.get("jobs", "list")["jobs"].as_array().unwrap().len(), 2);
}

#[test]
fn a_second_restore_of_one_state_repeats_no_revision_of_the_first() {
    let revision_after_restore_at = |now| {
        let mut cluster = Cluster::new();
        cluster
            .machine
            .apply(&mut cluster.rows, &encode_entry(1_000, &[system(SystemCommand::Tick)]))
            .unwrap();
        cluster.reopen_at(1_000);
        cluster.machine.succeed(&mut cluster.rows, Succession::default(), now).unwrap();
        cluster.machine.revision()
    };
    assert_eq!(revision_after_restore_at(6_000) - revision_after_restore_at(5_000), 1_000_000);
}

#[test]
fn sessions_logins_and_watches_end() {
    let mut cluster = Cluster::new();
    cluster.post("chat", "login", json!({"name": "ada"})).unwrap();
    let (session, revision) = (cluster.session, cluster.machine.revision());

    cluster.restore();
    let events = |after| cluster.machine.reader(&cluster.rows).events(after, 10, |_| true).unwrap();
    let oldest = events((revision, 0)).unwrap_err().oldest;
    assert_eq!(oldest, (revision + GAP, 0));
    assert!(events(oldest).unwrap().0.is_empty());
    assert_eq!(cluster.send("chat", "say", json!({"text": "hi"})), DeltaResult::SessionExpired);
    assert_eq!(cluster.get("chat", "accounts")["accounts"][0]["online"], false);

    cluster.open_session();
    assert!(cluster.session > session + GAP);
    assert_eq!(cluster.post("chat", "login", json!({"name": "ada"})).unwrap()["created"], false);
}

#[test]
fn the_numbers_of_messages_and_orders_have_no_gap() {
    let mut cluster = Cluster::new();
    for round in 0..2_u64 {
        cluster.post("chat", "login", json!({"name": "ada"})).unwrap();
        assert_eq!(cluster.post("chat", "say", json!({"text": "hi"})).unwrap()["number"], round + 1);
        let order = json!({"stock": "FishCo", "side": "buy", "quantity": 1});
        assert_eq!(cluster.post("exchange", "order", order).unwrap()["number"], round);
        cluster.restore();
        cluster.open_session();
    }
}
