//! A cluster for the tests of locks. Its time only advances when a test says so.

use quorate_machine::Registry;
use quorate_machine::delta::{Author, Command as Delta, DeltaResult};
use quorate_machine::versions::{CLUSTER_VERSION, Versions};
use quorate_service::{Millis, Service, codec};
use quorate_testing::Replicas;
use serde_json::Value;

use super::{decoded, tick};
use crate::counter::{self, Counter};
use crate::keys::Keys;
use crate::locks::{Acquire, Command, Locks, Reply};

pub(super) struct Cluster {
    pub(super) replicas: Replicas,
    /// The time of the next entry. Changing it runs no tick.
    pub(super) time: Millis,
    /// Who sends the next commands.
    pub(super) principal: u64,
}

/// A claim on the mutex `name` that may wait for an hour.
pub(super) fn claim(name: &str, lease: u64) -> Acquire {
    Acquire { lease: Some(lease), wait_ms: 3_600_000, ..Acquire::new(name) }
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self::at_version(CLUSTER_VERSION)
    }

    pub(super) fn at_version(cluster: u32) -> Self {
        let registry = Registry::new().with(Locks).with(Counter).with(Keys);
        let versions = Versions { cluster, ..registry.versions().clone() };
        Self { replicas: Replicas::with_versions(registry, &versions), time: 0, principal: 0 }
    }

    pub(super) fn apply(&mut self, delta: Delta) -> DeltaResult {
        let author = Author { principal: self.principal, checked: self.replicas.reader().permissions() };
        self.replicas.apply(self.time, &[Delta { author, ..delta }]).remove(0).result
    }

    /// Returns the reply, or the code of the refusal.
    pub(super) fn send(&mut self, command: &Command) -> Result<Reply, String> {
        decoded(&self.apply(Delta::sessionless(Locks::NAME, codec::encode(command))))
    }

    pub(super) fn lease(&mut self, ttl_ms: Millis) -> u64 {
        match self.send(&Command::CreateLease { ttl_ms }) {
            Ok(Reply::Lease { lease, .. }) => lease,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the token, or `None` if the claim waits.
    pub(super) fn acquire(&mut self, acquire: Acquire) -> Result<Option<u64>, String> {
        self.send(&Command::Acquire(acquire)).map(|reply| match reply {
            Reply::Claim { token, .. } => token,
            other => panic!("{other:?}"),
        })
    }

    /// Whether a write with this fence is applied.
    pub(super) fn writes_with(&mut self, token: u64) -> bool {
        let add = codec::encode(&counter::Command::Add { name: "n".to_owned(), amount: 1 });
        match self.apply(Delta { fence: Some(token), ..Delta::sessionless(Counter::NAME, add) }) {
            DeltaResult::Reply(_) => true,
            DeltaResult::Refused(refusal) if refusal.code == "fenced" => false,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn tick(&mut self) {
        self.replicas.apply(self.time, &[tick()]);
    }

    /// Ticks while the service has work that is due, as a primary does. Returns the number of ticks.
    pub(super) fn settle(&mut self) -> usize {
        for ticks in 1..100 {
            self.tick();
            let reader = self.replicas.reader();
            if reader.next_uptime_deadline().unwrap().is_none_or(|deadline| deadline > reader.uptime()) {
                return ticks;
            }
        }
        panic!("the ticks never finish their work");
    }

    pub(super) fn advance(&mut self, time: Millis) {
        self.time += time;
        self.settle();
    }

    pub(super) fn outage(&mut self, length: Millis) {
        self.time += length;
        self.replicas.outage(length);
    }

    pub(super) fn get(&self, query: &str, params: &str) -> Value {
        serde_json::from_str(&self.replicas.query(Locks::NAME, query, params).unwrap()).unwrap()
    }

    /// The token of the lease's claim with the request 0, while it is held.
    pub(super) fn token(&self, name: &str, lease: u64) -> Option<u64> {
        self.get("claim", &format!("name={name}&lease={lease}"))["token"].as_u64()
    }

    /// Panics if the service has a row for any lease or claim.
    pub(super) fn assert_is_empty(&self) {
        let keys = self.replicas.rows().iter().map(|(key, _)| key.escape_ascii().to_string());
        let is_counter = |key: &str| ["granted", "swept", "search"].iter().any(|table| key.contains(table));
        let left: Vec<_> = keys.filter(|key| key.starts_with(Locks::NAME) && !is_counter(key)).collect();
        assert!(left.is_empty(), "{left:?}");
    }
}
