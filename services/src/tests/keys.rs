//! What the scripts for keys and limits cannot show: rows, deadlines, waits and permissions.

use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, DeltaResult, encode_entry_with_uptime};
use quorate_machine::versions::{FIRST_RELEASE, Versions};
use quorate_service::{Millis, Names, Need};
use quorate_testing::Replicas;
use serde_json::{Value, json};

use super::{as_json, open, registry, system, tick};

/// Replicas with a clock.
pub(super) struct Cluster {
    pub(super) replicas: Replicas,
    pub(super) now: Millis,
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self { replicas: Replicas::new(registry()), now: 0 }
    }

    fn command(&self, path: &str, fields: &Value) -> Command {
        let (service, command) = path.split_once('/').unwrap();
        let body = self.replicas.encode(service, command, &fields.to_string()).unwrap();
        Command::sessionless(self.replicas.registry().resolve(service).unwrap().name(), body)
    }

    /// Returns the reply, or the code of the refusal.
    pub(super) fn post(&mut self, path: &str, fields: Value) -> Result<Value, String> {
        let command = self.command(path, &fields);
        let result = self.replicas.apply(self.now, std::slice::from_ref(&command)).remove(0).result;
        as_json(self.replicas.registry(), &command.service, &result)
    }

    /// Sends `count` commands in one entry.
    fn post_many(&mut self, count: usize, path: &str, fields: impl Fn(usize) -> Value) {
        let commands: Vec<_> = (0..count).map(|n| self.command(path, &fields(n))).collect();
        let outcomes = self.replicas.apply(self.now, &commands);
        assert!(outcomes.iter().all(|outcome| matches!(outcome.result, DeltaResult::Reply(_))));
    }

    pub(super) fn get(&self, service: &str, query: &str, params: &str) -> Value {
        serde_json::from_str(&self.replicas.query(service, query, params).unwrap()).unwrap()
    }

    pub(super) fn tick(&mut self) {
        self.replicas.apply(self.now, &[tick()]);
    }

    pub(super) fn events_after(&self, revision: u64) -> Vec<Value> {
        let (events, _) =
            self.replicas.reader().events((revision, u32::MAX), usize::MAX, |_| true).unwrap().unwrap();
        events.iter().map(|(_, event)| serde_json::from_str(&event.data).unwrap()).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.replicas.reader().next_uptime_deadline().unwrap()
    }

    /// The rows of a table, without its prefix.
    pub(super) fn rows(&self, service: &str, table: &str) -> Vec<(&[u8], &[u8])> {
        let prefix = format!("{service}\0{table}\0");
        let rows = self.replicas.rows().iter();
        rows.filter_map(|(key, value)| Some((key.strip_prefix(prefix.as_bytes())?, value))).collect()
    }

    /// Ticks while a tick is due. Returns the number of rows in a table after each tick.
    fn drain(&mut self, service: &str, table: &str) -> Vec<usize> {
        let mut left = Vec::new();
        while self.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.tick();
            left.push(self.rows(service, table).len());
        }
        left
    }
}

#[test]
fn a_row_has_its_stamp_and_its_end_and_only_a_key_that_expires_is_in_an_index() {
    let mut cluster = Cluster::new();
    cluster.post("keys/set", json!({"counter": "c", "value": 1, "ttl_ms": 9})).unwrap();
    assert_eq!(cluster.rows("counter", "counters"), [(&b"c"[..], &b"\x01\x02+\x04\x03\x01\x00\x09"[..])]);
    assert_eq!(cluster.rows("quorate-keys", "deadlines"), [(&b"\0\0\0\0\0\0\0\x09cc"[..], &b"\x01"[..])]);
    cluster.post("keys/persist", json!({"counter": "c"})).unwrap();
    assert_eq!(cluster.rows("counter", "counters"), [(&b"c"[..], &b"\x01\x02+\x04\x01\x02"[..])]);
    assert!(cluster.rows("quorate-keys", "deadlines").is_empty());

    let lease = cluster.post("locks/create_lease", json!({})).unwrap()["lease"].take();
    assert_eq!(lease, 3);
    cluster.post("keys/set", json!({"register": "r", "value": "x", "lease": lease})).unwrap();
    assert_eq!(cluster.rows("register", "registers"), [(&b"r"[..], &b"\x01\x01x+\x04\x03\x04\x01\x03"[..])]);
    assert_eq!(cluster.rows("quorate-keys", "leased"), [(&b"\0\0\0\0\0\0\0\x03rr"[..], &b"\x01"[..])]);
    cluster.post("register/set", json!({"name": "r", "text": "x"})).unwrap();
    assert_eq!(cluster.rows("register", "registers"), [(&b"r"[..], &b"\x01\x01x+\x04\x01\x05"[..])]);
    assert!(cluster.rows("quorate-keys", "leased").is_empty());
}

/// etcd#10686: expiry was lost, or starved.
#[test]
fn ticks_remove_keys_that_expire_together_in_bounded_steps() {
    let mut cluster = Cluster::new();
    cluster.post_many(2_500, "keys/add", |n| json!({"counter": format!("c{n}"), "amount": 1, "ttl_ms": 100}));
    assert_eq!(cluster.next_deadline(), Some(100));
    cluster.now = 100;
    assert_eq!(cluster.drain("counter", "counters"), [1_988, 1_476, 964, 452, 0]);
    assert_eq!(cluster.next_deadline(), None);

    let lease = cluster.post("locks/create_lease", json!({})).unwrap()["lease"].take();
    cluster.post_many(
        2_500,
        "keys/add",
        |n| json!({"counter": format!("c{n}"), "amount": 1, "lease": lease}),
    );
    cluster.post("locks/revoke_lease", json!({"lease": lease})).unwrap();
    assert_eq!(cluster.drain("counter", "counters"), [1_988, 1_476, 964, 452, 0]);
    assert_eq!(cluster.next_deadline(), None);
}

/// etcd#15247, etcd#12528: an old leader ended what had been renewed.
#[test]
fn a_tick_for_an_old_deadline_spares_a_key_with_a_new_one() {
    let mut cluster = Cluster::new();
    for now in [0, 99] {
        cluster.now = now;
        cluster.post("keys/set", json!({"counter": "k", "value": 1, "ttl_ms": 100})).unwrap();
    }
    cluster.now = 100;
    assert_eq!(cluster.drain("counter", "counters"), [1]);
    assert_eq!(cluster.next_deadline(), Some(199));
}

impl Cluster {
    /// Sets the counter `k` at the uptime `now`. Returns the uptime of its entry in the index.
    fn set_with_ttl(&mut self, now: Millis, ttl_ms: Millis) -> Option<Millis> {
        self.now = now;
        self.post("keys/set", json!({"counter": "k", "value": 1, "ttl_ms": ttl_ms})).unwrap();
        self.index_entry()
    }

    fn index_entry(&self) -> Option<Millis> {
        let entries = self.rows("quorate-keys", "deadlines");
        assert!(entries.len() <= 1, "{entries:?}");
        entries.first().map(|(key, _)| Millis::from_be_bytes(*key.first_chunk().unwrap()))
    }
}

#[test]
fn a_later_deadline_leaves_the_index_to_the_tick() {
    let mut cluster = Cluster::new();
    for (now, ttl_ms, entry) in [(0, 100, 100), (50, 100, 100), (60, 10, 70), (65, 100, 70)] {
        assert_eq!(cluster.set_with_ttl(now, ttl_ms), Some(entry), "at {now}");
    }
    assert_eq!(cluster.rows("counter", "counters")[0].1, b"\x01\x02+\x04\x03\x04\x00\xa5+\x03\x01\x46");
    cluster.post("counter/add", json!({"name": "k", "amount": 1})).unwrap();
    cluster.now = 70;
    assert_eq!(cluster.drain("counter", "counters"), [1]);
    assert_eq!(cluster.index_entry(), Some(165));
    assert_eq!(cluster.rows("counter", "counters")[0].1, b"\x01\x04+\x04\x03\x05\x00\xa5");

    assert_eq!(cluster.set_with_ttl(80, 100), Some(165));
    cluster.post("keys/persist", json!({"counter": "k"})).unwrap();
    assert_eq!(cluster.index_entry(), None);

    // The tick comes after both the entry and the deadline.
    assert_eq!([90, 95].map(|now| cluster.set_with_ttl(now, 10)), [Some(100); 2]);
    cluster.now = 105;
    assert_eq!(cluster.drain("counter", "counters"), [0]);
    assert_eq!(cluster.index_entry(), None);
}

#[test]
fn before_version_4_each_new_deadline_moves_in_the_index() {
    let versions = Versions { cluster: 3, ..registry().versions().clone() };
    let mut cluster = Cluster { replicas: Replicas::with_versions(registry(), &versions), now: 0 };
    assert_eq!([0, 50].map(|now| cluster.set_with_ttl(now, 100)), [Some(100), Some(150)]);
}

/// etcd#9888, etcd#17132: each election renewed the TTLs. nats-server#3653, redis#1525: replicas
/// disagreed on what had expired.
#[test]
fn only_the_logged_uptime_ends_a_key_whatever_restarts_and_clocks_do() {
    let mut cluster = Cluster::new();
    cluster.post("keys/set", json!({"counter": "k", "value": 1, "ttl_ms": 100})).unwrap();
    for (time, uptime, value) in [(3_600_000, 50, 1), (0, 99, 1), (0, 100, 0), (0, 99, 0)] {
        cluster.replicas.reopen();
        cluster.replicas.apply_entry(&encode_entry_with_uptime(time, Some(uptime), &[tick()])).unwrap();
        for primary in [None, Some(0), Some(Millis::MAX)] {
            let answer =
                cluster.replicas.ask(|reader| reader.ask("counter", "get", "name=k", primary).0.ok());
            assert_eq!(answer, Some(json!({"value": value}).to_string().into_bytes()), "at {uptime} ms");
        }
    }
}

#[test]
fn the_retry_of_a_transaction_gets_the_first_reply() {
    let mut cluster = Cluster::new();
    cluster.replicas.apply(0, &[open()]);
    let fields = json!({
        "if": [{"absent": {"counter": "c"}}],
        "then": [{"add": {"counter": "c", "amount": 1}}],
        "else": [{"add": {"counter": "c", "amount": 10}}],
    });
    let command = [Command { session: 1, sequence: 1, ..cluster.command("keys/transaction", &fields) }];
    let first = cluster.replicas.apply(0, &command);
    cluster.replicas.reopen();
    assert_eq!(cluster.replicas.apply(0, &command), first);
    assert_eq!(cluster.events_after(0), [json!({"name": "c", "value": 1})]);
}

#[test]
fn before_version_3_the_events_of_counters_show_only_values() {
    let versions = Versions { cluster: FIRST_RELEASE, ..registry().versions().clone() };
    let mut cluster = Cluster { replicas: Replicas::with_versions(registry(), &versions), now: 0 };
    for value in [0, 5] {
        cluster.post("counter/set", json!({"name": "c", "value": value})).unwrap();
        cluster.post("counter/delete", json!({"name": "c"})).unwrap();
    }
    assert_eq!(cluster.events_after(0), [json!({"name": "c", "value": 5}), json!({"name": "c", "value": 0})]);
}

#[test]
fn one_block_has_events_in_json_until_version_3_and_packed_ones_after_it() {
    let versions = Versions { cluster: FIRST_RELEASE, ..registry().versions().clone() };
    let mut cluster = Cluster { replicas: Replicas::with_versions(registry(), &versions), now: 0 };
    let add = cluster.command("counter/add", &json!({"name": "c", "amount": -1}));
    let finalize = system(SystemCommand::Finalize(registry().versions().clone()));
    cluster.replicas.apply(0, &[add.clone(), finalize, add]);
    cluster.replicas.reopen();
    let [(_, block)] = cluster.rows("event", "events")[..] else { panic!("not one block") };
    assert_eq!(block.split(|byte| *byte == b'{').count(), 2, "not one event in JSON");
    assert_eq!(cluster.events_after(0), [-1, -2].map(|value| json!({"name": "c", "value": value})));
    assert_eq!(cluster.events_after(1), [json!({"name": "c", "value": -2})]);
}

#[test]
fn a_tick_removes_fewer_large_registers() {
    let mut cluster = Cluster::new();
    let text = "x".repeat(1 << 18);
    cluster.post_many(17, "keys/set", |n| json!({"register": format!("r{n}"), "value": text, "ttl_ms": 1}));
    cluster.now = 1;
    assert_eq!(cluster.drain("register", "registers"), [1, 0]);
}

#[test]
fn a_page_reads_a_bounded_number_of_expired_rows() {
    let mut cluster = Cluster::new();
    cluster.post_many(
        4_096,
        "keys/add",
        |n| json!({"counter": format!("a{n:04}"), "amount": 1, "ttl_ms": 1}),
    );
    cluster.now = 1;
    cluster.post("counter/add", json!({"name": "b", "amount": 1})).unwrap();
    let first = cluster.get("counter", "list", "");
    assert_eq!(first["counters"], json!([]));
    let second = cluster.get("counter", "list", &format!("after={}", first["next"].as_str().unwrap()));
    assert_eq!(second, json!({"counters": [{"name": "b", "value": 1}], "next": null}));
}

#[test]
fn a_read_waits_for_the_tick_if_a_deadline_has_passed_on_the_primary() {
    let mut cluster = Cluster::new();
    cluster.post("keys/set", json!({"counter": "k", "value": 1, "ttl_ms": 100})).unwrap();
    cluster.post("keys/set", json!({"register": "r", "value": "x", "ttl_ms": 100})).unwrap();
    for (service, query, params) in [
        ("counter", "get", "name=k"),
        ("counter", "list", ""),
        ("register", "get", "name=r"),
        ("register", "list", ""),
        ("redis", "get", "key=r"),
        ("redis", "keys", ""),
        ("quorate-keys", "ttl", "counter=k"),
    ] {
        let awaited = |primary| cluster.replicas.reader().ask(service, query, params, Some(primary)).1.uptime;
        assert_eq!((awaited(99), awaited(100)), (None, Some(100)), "{service} {query}");
    }
}

#[test]
fn a_full_bucket_has_no_row() {
    let mut cluster = Cluster::new();
    let take = json!({"name": "api", "rate": 1, "per_ms": 700, "burst": 5});
    cluster.post("limits/take", take.clone()).unwrap();
    cluster.post("limits/take", take).unwrap();
    assert_eq!(cluster.next_deadline(), Some(1_000));
    cluster.now = 1_000;
    assert_eq!(cluster.drain("quorate-limits", "buckets"), [1]);
    assert_eq!(cluster.next_deadline(), Some(2_000));
    cluster.now = 2_000;
    assert_eq!(cluster.drain("quorate-limits", "buckets"), [0]);
    assert_eq!(cluster.next_deadline(), None);
}

#[test]
fn ticks_remove_the_unique_keys_of_jobs_in_bounded_steps() {
    let mut cluster = Cluster::new();
    for n in 0..600 {
        let job = json!({"queue": format!("q{}", n % 4), "payload": "", "unique": n.to_string(), "unique_for_ms": 5});
        cluster.post("queues/submit", job).unwrap();
    }
    cluster.now = 5;
    assert_eq!(cluster.drain("quorate-queues", "unique"), [88, 0]);
    assert!(cluster.rows("quorate-queues", "deadlines").is_empty());
}

#[test]
fn a_bucket_gives_its_burst_and_then_its_rate() {
    let mut cluster = Cluster::new();
    let mut taken = 0;
    for now in (0..=3_010).step_by(70) {
        cluster.now = now;
        while cluster
            .post("limits/take", json!({"name": "api", "rate": 7, "per_ms": 1_001, "burst": 3}))
            .is_ok()
        {
            taken += 1;
        }
        assert_eq!(taken, 3 + now * 7 / 1_001, "at {now} ms");
    }
}

#[test]
fn a_transaction_needs_the_permissions_for_all_its_keys() {
    let cluster = Cluster::new();
    let check = |path: &str, fields: Value, expected: &[Need<'_>]| {
        let (command, mut expected) = (cluster.command(path, &fields), expected.iter());
        let service = cluster.replicas.registry().get(&command.service).unwrap();
        service
            .check_command(&command.body, &mut |need| assert_eq!(Some(&need), expected.next(), "{fields}"));
        assert_eq!(expected.next(), None, "{fields}");
    };
    let [a, b, c] = ["a", "b", "c"].map(Names::Prefix);
    let transaction = json!({
        "if": [{"exists": {"register": "a"}}, {"held": {"token": 1}}],
        "then": [{"get": {"counter": "b"}}],
        "else": [{"delete": {"register": "c"}}],
    });
    let needs = [Need::read("register", a), Need::read("counter", b), Need::write("register", c)];
    check("keys/transaction", transaction, &needs);
    check("keys/transaction", json!({}), &[Need::read("counter", Names::Any)]);
    check("keys/expire", json!({"register": "a", "ttl_ms": 1}), &[Need::write("register", a)]);
    check("queues/submit", json!({"queue": "a", "payload": "", "unique": "b"}), &[Need::write("jobs", a)]);
    check("queues/pause", json!({"queue": "a"}), &[Need::write("jobs", a)]);
    check("limits/take", json!({"name": "a", "rate": 1, "per_ms": 1}), &[Need::write("quorate-limits", a)]);
}
