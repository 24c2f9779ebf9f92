//! The revisions of keys, across an upgrade, expiry, outages and a full state.

use quorate_machine::delta::{Command, Header, encode_entry_with};
use quorate_machine::versions::{VERSION_6, Versions};
use quorate_machine::{KeyClock, SystemCommand};
use quorate_service::{Service as _, codec};
use quorate_testing::Replicas;
use serde_json::{Value, json};

use super::{as_json, registry, system, tick};
use crate::keys::{self, Keys};
use crate::kv::{self, Set};
use crate::shared_names;

struct Cluster {
    replicas: Replicas,
    time: u64,
}

impl Cluster {
    fn at_version_6() -> Self {
        let versions = Versions { cluster: VERSION_6, ..registry().versions().clone() };
        Self { replicas: Replicas::with_versions(registry(), &versions), time: 0 }
    }

    fn apply(&mut self, command: Command) -> Result<Value, String> {
        let service = command.service.to_string();
        let result = self.replicas.apply(self.time, &[command]).remove(0).result;
        if service == "system" { Ok(Value::Null) } else { as_json(&registry(), &service, &result) }
    }

    fn finalize(&mut self) {
        self.apply(system(SystemCommand::Finalize(registry().versions().clone()))).unwrap();
    }

    fn post(&mut self, service: &'static str, name: &str, fields: Value) -> Result<Value, String> {
        let body = self.replicas.encode(service, name, &fields.to_string()).unwrap();
        self.apply(Command::sessionless(service, body))
    }

    fn set(&mut self, fields: Value) {
        self.post(Keys::NAME, "set", fields).unwrap();
    }

    fn get(&self, key: &str) -> Value {
        self.replicas.query(kv::Kv::NAME, "get", &format!("key={key}")).unwrap().parse().unwrap()
    }
}

#[test]
fn an_old_key_has_a_fixed_revision_until_it_is_written() {
    let mut cluster = Cluster::at_version_6();
    cluster.set(json!({"counter": "k", "value": 1}));
    assert_eq!(cluster.get("k").get("mod_revision"), None);
    cluster.finalize();
    let set = json!({"key": "k", "value": "1", "if_revision": cluster.get("k")["mod_revision"]});
    assert_eq!(cluster.post(kv::Kv::NAME, "set", set.clone()).unwrap()["mod_revision"], 3);
    assert_eq!(cluster.post(kv::Kv::NAME, "set", set), Err("compare_failed".to_owned()));
}

#[test]
fn an_old_key_has_another_revision_after_a_restore_to_before_finalize() {
    let [mut original, mut restored] = [(); 2].map(|()| Cluster::at_version_6());
    original.set(json!({"register": "k", "value": "later"}));
    original.finalize();
    restored.set(json!({"register": "k", "value": "earlier"}));
    restored.replicas.restore(0);
    restored.finalize();
    let mut set_if = |seen: Value| {
        let set = json!({"key": "k", "value": "new", "if_revision": seen["mod_revision"]});
        restored.post(kv::Kv::NAME, "set", set).map(drop)
    };
    assert_eq!(set_if(original.get("k")), Err("compare_failed".to_owned()));
    assert_eq!(set_if(json!({"mod_revision": 1_000_000_001})), Ok(()));
}

#[test]
fn a_register_that_appears_from_behind_its_counter_has_a_new_revision() {
    let mut cluster = Cluster::at_version_6();
    for name in ["deleted", "expired", "kept", "default"] {
        cluster.set(json!({"register": name, "value": "old"}));
        cluster.set(json!({"counter": name, "value": 1, "ttl_ms": if name == "expired" { 10 } else { 99 }}));
    }
    cluster.finalize();
    let hidden = cluster.get("deleted")["mod_revision"].clone();
    cluster.post("counter", "add", json!({"name": "kept", "amount": 1})).unwrap();
    cluster.post("register", "append", json!({"name": "kept", "text": "er"})).unwrap();
    cluster.time = 10;
    cluster.post("counter", "delete", json!({"name": "deleted"})).unwrap();
    for is_swept in [false, true] {
        for name in ["deleted", "expired"] {
            assert_eq!(cluster.get(name)["value"], "old");
            assert_ne!(cluster.get(name)["mod_revision"], hidden, "{name}, {is_swept}");
        }
        cluster.apply(tick()).unwrap();
    }
    let shared =
        cluster.replicas.reader().view(Keys::NAME, |view| shared_names(view, String::new(), 9)).unwrap();
    assert_eq!((shared.names, shared.next), (vec!["kept".to_owned()], None));
}

#[test]
fn a_set_that_was_sent_before_finalize_runs_after_it() {
    let mut cluster = Cluster::at_version_6();
    cluster.finalize();
    let mut send = |set: Set| {
        let body = codec::encode(&keys::Command::Transaction(kv::Command::Set(set).transaction().unwrap()));
        cluster.apply(Command::sessionless(Keys::NAME, body)).map(drop)
    };
    assert_eq!(send(Set::new("k", "off").if_absent()), Ok(()));
    assert_eq!(send(Set::new("k", "on").if_absent()), Err("out_of_bounds".to_owned()));
    assert_eq!(send(Set::new("k", "7").if_value("off")), Ok(()));
    assert_eq!(send(Set::new("k", "x").if_value("7")), Ok(()));
    assert_eq!(send(Set::new("k", "8")), Ok(()));
    assert_eq!(cluster.get("k").get("shared"), None);
}

#[test]
fn the_tick_that_moves_a_deadline_is_no_write() {
    let mut cluster = Cluster::at_version_6();
    cluster.finalize();
    cluster.set(json!({"key": "k", "value": 1, "ttl_ms": 10}));
    cluster.set(json!({"key": "k", "value": 1, "ttl_ms": 20}));
    cluster.time = 10;
    cluster.apply(tick()).unwrap();
    assert_eq!((&cluster.get("k")["mod_revision"], &cluster.get("k")["ttl_ms"]), (&json!(3), &json!(10)));
}

#[test]
fn an_outage_counts_for_a_ttl_and_not_for_a_lease() {
    let mut cluster = Cluster::at_version_6();
    cluster.set(json!({"register": "old", "value": "x", "ttl_ms": 60_000}));
    cluster.finalize();
    let lease =
        cluster.post("quorate-locks", "create_lease", json!({"ttl_ms": 60_000})).unwrap()["lease"].take();
    cluster.set(json!({"key": "leased", "value": "x", "lease": lease}));
    cluster.set(json!({"key": "long", "value": "x", "ttl_ms": 100_000}));
    cluster.replicas.outage(70_000);
    cluster.time = 70_000;
    cluster.set(json!({"key": "new", "value": "x", "ttl_ms": 5_000}));
    let ttls = ["old", "leased", "long", "new"].map(|key| cluster.get(key)["ttl_ms"].as_u64());
    assert_eq!(ttls, [None, Some(60_000), Some(30_000), Some(5_000)]);
    cluster.apply(tick()).unwrap();
    assert_eq!(cluster.replicas.reader().next_uptime_deadline(), Ok(Some(5_000)));
}

#[test]
fn a_full_state_takes_the_first_stamp_of_a_key() {
    let mut cluster = Cluster::at_version_6();
    cluster.set(json!({"counter": "k", "value": 1}));
    let limit = SystemCommand::Set { name: "max-state-size".to_owned(), value: "1".to_owned() };
    cluster.apply(system(limit)).unwrap();
    cluster.finalize();
    assert!(cluster.post("counter", "add", json!({"name": "k", "amount": 1})).is_ok());
    assert_eq!(
        cluster.post("counter", "add", json!({"name": "new", "amount": 1})),
        Err("state_full".to_owned())
    );
    cluster.post("counter", "delete", json!({"name": "k"})).unwrap();
    assert_eq!(cluster.replicas.reader().state_size(), Some(0));
}

#[test]
fn a_restore_leaves_its_age_to_the_first_primary_if_that_can_measure_it() {
    let mut cluster = Cluster::at_version_6();
    cluster.finalize();
    cluster.set(json!({"key": "k", "value": "x", "ttl_ms": 60_000}));
    let key_clock = Some(KeyClock { downtime: 0, origin: Some(250) });
    let entry = encode_entry_with(Header { key_clock, ..Header::default() }, &[tick()]);
    cluster.replicas.apply_entry(&entry).unwrap();
    // The clock of the restoring server is an hour ahead.
    cluster.replicas.restore(3_600_000);
    assert_eq!(cluster.get("k")["ttl_ms"], 60_000);
    assert_eq!(Some(cluster.replicas.reader().key_clock()), key_clock);
}
