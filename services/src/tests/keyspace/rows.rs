//! How the keys appear to the other services, and how they expire.

use quorate_redis::{Action, MAX_VALUE_BYTES, Reply};
use quorate_service::{Service as _, Table};

use super::{Cluster, START, call, call_in};
use crate::keyspace::{self, Command, Store};

impl Cluster {
    fn get(&self, service: &str, parameters: &str) -> String {
        self.replicas.query(service, "get", parameters).unwrap()
    }
}

#[test]
fn a_number_is_a_counter_and_an_expiry_changes_no_kind() {
    let mut cluster = Cluster::new();
    cluster.post("register", "set", r#"{"name":"r","text":"5"}"#);
    for line in ["SET c 5", "EXPIRE r 9", "PERSIST r", "APPEND a 5"] {
        cluster.say(line);
    }
    cluster.send(&Command::Call(call_in(1, "SET c 6"))).unwrap();
    assert_eq!(cluster.get("counter", "name=c"), r#"{"value":5}"#);
    assert_eq!(["name=r", "name=a"].map(|name| cluster.get("register", name)), [r#"{"text":"5"}"#; 2]);
    assert_eq!(cluster.say("INCR r"), Reply::Integer(6));
    assert_eq!(cluster.get("counter", "name=r"), r#"{"value":6}"#);
}

#[test]
fn a_service_that_reads_the_registers_as_texts_finds_no_damage() {
    const REGISTERS: Table<String, String> = Table::of("register", "registers");
    let mut cluster = Cluster::new();
    cluster.say("SET pickle \u{80}\u{4} EX 60");
    assert_eq!(cluster.view(|view| view.get(&REGISTERS, &"pickle".to_owned())).as_deref(), Some(""));
    assert_eq!(cluster.say("GET pickle"), Reply::bulk(&b"\x80\x04"[..]));
}

#[test]
fn the_other_services_handle_the_largest_value() {
    let mut cluster = Cluster::new();
    let text = "x".repeat(MAX_VALUE_BYTES);
    cluster.say(&format!("SET big {text}"));
    assert_eq!(cluster.get("register", "name=big"), format!(r#"{{"text":"{text}"}}"#));
    assert_eq!(
        cluster.post("register", "append", r#"{"name":"big","text":"x"}"#).as_deref(),
        Some("too_large")
    );
    assert_eq!(cluster.post("quorate-keys", "expire", r#"{"register":"big","ttl_ms":9}"#), None);
    let swap = format!(r#"{{"name":"big","expect":"{text}","text":"small"}}"#);
    assert_eq!(cluster.post("register", "compare_and_set", &swap), None);
    assert_eq!(cluster.say("GET big"), Reply::bulk("small"));
}

#[test]
fn a_key_keeps_its_lease() {
    let mut cluster = Cluster::new();
    cluster.post("quorate-locks", "create_lease", r#"{"ttl_ms":5000}"#);
    let lease = cluster.replicas.reader().revision();
    cluster.post("quorate-keys", "set", &format!(r#"{{"counter":"c","value":1,"lease":{lease}}}"#));
    cluster.say("INCR c");
    cluster.say("SET c text KEEPTTL");
    assert_eq!(cluster.say("PTTL c"), Reply::Integer(5_000));
    cluster.post("quorate-locks", "revoke_lease", &format!(r#"{{"lease":{lease}}}"#));
    assert_eq!(cluster.say("GET c"), Reply::Null);
    cluster.tick();
    assert_eq!(cluster.rows(), 0);
}

#[test]
fn an_outage_and_a_restore_each_count_once() {
    let mut cluster = Cluster::new();
    cluster.say(&format!("SET \0 v PXAT {}", START + 65_000));
    cluster.replicas.outage(60_000);
    cluster.time += 61_000;
    assert_eq!(cluster.say("PTTL \0"), Reply::Integer(4_000));
    cluster.time += 3_000;
    cluster.replicas.restore(cluster.time);
    assert_eq!(cluster.say("PTTL \0"), Reply::Integer(1_000));
    cluster.time += 1_000;
    assert_eq!(cluster.say("GET \0"), Reply::Null);
    cluster.tick();
    assert_eq!(cluster.rows(), 0);
}

#[test]
fn a_read_counts_from_the_primarys_clock_and_waits_for_a_tick() {
    let mut cluster = Cluster::new();
    cluster.say("SET k v PX 100");
    let Action::Read(ttl) = call("PTTL k").action else { panic!("PTTL is a read") };
    let read = |later| {
        let reader = cluster.replicas.reader();
        reader
            .view_at(Store::NAME, Some(START + later), |view| keyspace::read(view, START + later, 0, &ttl))
            .unwrap()
    };
    let (reply, waits) = read(30);
    assert_eq!((reply, waits.uptime), (Ok(Reply::Integer(70)), None));
    assert_eq!(read(100).1.uptime, Some(START + 100));
}
