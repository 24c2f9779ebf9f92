//! The service `quorate-keyspace` on a real machine. The crate `quorate-redis` tests what each call does.

mod limits;
mod model;
mod pipelines;
mod rows;
mod transactions;

use quorate_machine::delta::{Command as Delta, DeltaResult, SYSTEM_SERVICE};
use quorate_machine::{Slew, SystemCommand};
use quorate_redis::{Call, Database, Key, Parsed, Reply};
use quorate_service::{Millis, Service as _, View, codec};
use quorate_testing::Replicas;

use super::{open, session_in};
use crate::keyspace::{self, Applied, Command, Condition, Store};

/// The time at which a test begins.
const START: Millis = 1_000_000;

/// Parses a command. Spaces separate its words, and each character stands for one byte.
fn call_in(database: Database, line: &str) -> Call {
    let words: Vec<Vec<u8>> =
        line.split(' ').map(|word| word.chars().map(|byte| byte as u8).collect()).collect();
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    match quorate_redis::find(&words).ok().map(|spec| spec.parse(database, &words)) {
        Some(Ok(Parsed::Call(call))) => call,
        _ => panic!("{line} is no call"),
    }
}

fn call(line: &str) -> Call {
    call_in(0, line)
}

fn multi(conditions: &[Condition], lines: &[&str]) -> Command {
    Command::Multi { conditions: conditions.to_vec(), calls: lines.iter().copied().map(call).collect() }
}

fn delta(command: &Command) -> Delta {
    Delta::sessionless(Store::NAME, codec::encode(command))
}

/// The reply, or the code of the refusal.
fn applied(result: DeltaResult) -> Result<Applied, String> {
    match result {
        DeltaResult::Reply(reply) => Ok(codec::decode(&reply).unwrap()),
        DeltaResult::Refused(refusal) => Err(refusal.code),
        other => Err(format!("{other:?}")),
    }
}

fn reply(result: DeltaResult) -> Result<Reply, String> {
    applied(result).map(|applied| match applied {
        Applied::Reply(reply) => reply,
        other @ Applied::Flushed { .. } => panic!("{other:?}"),
    })
}

struct Cluster {
    replicas: Replicas,
    time: Millis,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self { replicas: Replicas::new(super::registry()), time: START };
        cluster.tick();
        cluster
    }

    fn entry(&mut self, deltas: &[Delta]) -> Vec<DeltaResult> {
        self.replicas.apply(self.time, deltas).into_iter().map(|outcome| outcome.result).collect()
    }

    fn apply(&mut self, delta: Delta) -> DeltaResult {
        self.entry(&[delta]).remove(0)
    }

    fn send(&mut self, command: &Command) -> Result<Reply, String> {
        reply(self.apply(delta(command)))
    }

    fn say(&mut self, line: &str) -> Reply {
        self.send(&Command::Call(call(line))).unwrap()
    }

    /// Sends a command of another service, as JSON. Returns the code of its refusal.
    fn post(&mut self, service: &'static str, command: &str, fields: &str) -> Option<String> {
        let body = self.replicas.encode(service, command, fields).unwrap();
        match self.apply(Delta::sessionless(service, body)) {
            DeltaResult::Refused(refusal) => Some(refusal.code),
            _ => None,
        }
    }

    fn system(&mut self, command: &SystemCommand) {
        self.apply(Delta::sessionless(SYSTEM_SERVICE, codec::encode(command)));
    }

    fn tick(&mut self) {
        self.system(&SystemCommand::Tick);
    }

    fn open_session(&mut self) -> u64 {
        session_in(&self.apply(open()))
    }

    fn view<R>(&self, read: impl FnOnce(&View<'_>) -> R) -> R {
        self.replicas.reader().view(Store::NAME, read).unwrap()
    }

    fn watch(&self, name: &str) -> Vec<Condition> {
        let revision = self.replicas.reader().revision();
        self.view(|view| keyspace::watch(view, revision, [Key { database: 0, name: name.as_bytes() }]))
            .unwrap()
    }

    /// The number of rows of keys, and of entries in their indexes.
    fn rows(&self) -> usize {
        let mut tables = keyspace::key_tables().to_vec();
        tables.extend([b"quorate-keys\0deadlines\0".to_vec(), b"quorate-keys\0leased\0".to_vec()]);
        self.replicas
            .rows()
            .iter()
            .filter(|(row, _)| tables.iter().any(|table| row.starts_with(table)))
            .count()
    }
}

#[test]
fn an_absolute_expiry_goes_by_the_wall_clock_while_the_logged_time_is_ahead() {
    let mut cluster = Cluster::new();
    let wall = START - 60_000;
    let slew =
        Delta::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Slew(Slew::new(START, wall))));
    let set = format!("SET key value PXAT {}", wall + 5_000);
    let results = cluster.entry(&[slew, delta(&multi(&[], &[&set, "PTTL key"]))]);
    let Ok(Reply::Array(replies)) = reply(results[1].clone()) else { panic!("{results:?}") };
    assert_eq!(replies[1], Reply::Integer(5_000));
}

#[test]
fn the_ttl_of_a_set_ends_a_name_with_both_kinds() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.post("register", "set", r#"{"text":"off"}"#), None);
    assert_eq!(cluster.post("counter", "add", r#"{"amount":1}"#), None);
    cluster.say("SET default 9 PX 300");
    cluster.time += 300;
    assert_eq!(cluster.say("GET default"), Reply::Null);
}
