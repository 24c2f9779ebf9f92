//! `MULTI`, the results of scripts, and their permissions.

use quorate_machine::delta::Command as Delta;
use quorate_redis::{Bytes, Expiry, Reply};
use quorate_service::{Names, Service as _};

use super::{Cluster, START, call, delta, multi, reply};
use crate::keyspace::{self, CONFLICT, Command, Condition, Effect, Ends, Flush, Store};

fn put(key: &'static str, value: &'static str, expiry: Expiry) -> Effect {
    Effect::Put { database: 0, key: key.into(), value: value.into(), expiry }
}

fn script(request: u8, conditions: &[Condition], effects: &[Effect], reply: i64) -> Command {
    let (conditions, effects) = (conditions.to_vec(), effects.to_vec());
    Command::Script { request: [request; 16], conditions, effects, reply: Reply::Integer(reply) }
}

#[test]
fn a_call_that_fails_has_its_error_and_the_others_run() {
    let replies = Cluster::new().send(&multi(&[], &["SET k x", "INCR k", "APPEND k y", "GET k"]));
    let error = Reply::error("value is not an integer or out of range");
    assert_eq!(replies, Ok(Reply::Array(vec![Reply::OK, error, Reply::Integer(2), Reply::bulk("xy")])));
}

#[test]
fn a_watch_notices_every_write_and_an_expiry() {
    for (before, between, pause, runs) in [
        ("SET k 1 PX 50", "GET k", 49, true),
        ("SET k 1 PX 50", "SET k 1 KEEPTTL", 49, false),
        ("SET k 1", "INCR k; DECR k", 0, false),
        ("SET k x", "DEL k; SET k x", 0, false),
        ("SET k x", "SET k y NX", 0, true),
        ("SET k x", "GETEX k PX 50; PERSIST k", 0, false),
        ("DEL k", "SET k 1; DEL k", 0, false),
        ("DEL k", "SET k 1 PX 50", 50, false),
        ("SET k 1; DEL k", "DEL k; SET other 1; DEL other", 0, true),
        ("SET k 1 PX 50", "GET k", 50, false),
        ("SET k 1 PX 50", "PEXPIRE k 60", 0, false),
        ("SET k 1 PX 50", "PERSIST k", 0, false),
        ("SET k 1", "PEXPIRE k 60", 0, false),
        ("SET k 1", "INCR k", 0, false),
        ("DEL k", "SET k ", 0, false),
        ("DEL k", "SET other 1", 0, true),
    ] {
        let mut cluster = Cluster::new();
        before.split("; ").for_each(|line| drop(cluster.say(line)));
        let watched = cluster.watch("k");
        between.split("; ").for_each(|line| drop(cluster.say(line)));
        cluster.time += pause;
        let expected = |reply| Ok(if runs { Reply::Array(vec![reply]) } else { Reply::NullArray });
        assert_eq!(
            cluster.send(&multi(&watched, &["INCR runs"])),
            expected(Reply::Integer(1)),
            "{before}, {between}"
        );
        let read = cluster.view(|view| keyspace::read_all(view, START, &watched, &[call("GET runs")]));
        assert_eq!(read.map_err(|refusal| refusal.code), expected(Reply::bulk("1")));
        assert_eq!(cluster.say("EXISTS runs"), Reply::Integer(runs.into()));
    }
}

#[test]
fn a_watch_notices_a_key_that_one_script_sets_and_deletes() {
    let mut cluster = Cluster::new();
    let watched = cluster.watch("k");
    let removal = Effect::Remove { database: 0, key: "k".into() };
    assert_eq!(cluster.send(&script(1, &[], &[removal], 1)), Ok(Reply::Integer(1)));
    assert_eq!(cluster.send(&multi(&watched, &["INCR runs"])), Ok(Reply::NullArray));
}

#[test]
fn a_session_stores_no_conflict_and_recognises_a_script_by_its_request() {
    let mut cluster = Cluster::new();
    let session = cluster.open_session();
    let absent = cluster.watch("k");
    cluster.say("SET k 1");
    let present = cluster.watch("k");
    let mut send = |command| reply(cluster.apply(Delta { session, sequence: 1, ..delta(&command) }));
    assert_eq!(send(script(1, &absent, &[put("k", "1", Expiry::Keep)], 1)), Err(CONFLICT.to_owned()));
    assert_eq!(send(script(1, &present, &[put("k", "2", Expiry::Keep)], 2)), Ok(Reply::Integer(2)));
    assert_eq!(send(script(1, &[], &[put("k", "3", Expiry::Keep)], 3)), Ok(Reply::Integer(2)));
    assert_eq!(send(script(2, &[], &[], 4)), Err("SequenceReused".to_owned()));
    assert_eq!(cluster.say("GET k"), Reply::bulk("2"));
}

#[test]
fn a_ttl_counts_from_apply_and_the_next_script_can_depend_on_it() {
    let mut cluster = Cluster::new();
    cluster.time += 7;
    cluster.send(&script(1, &[], &[put("k", "1", Expiry::After(100))], 0)).unwrap();
    assert_eq!(cluster.say("PTTL k"), Reply::Integer(100));
    let pending =
        Condition { ends: Ends::After { millis: 100, since: START }, ..cluster.watch("k").remove(0) };
    let next = script(2, &[pending], &[], 0);
    assert_eq!(cluster.send(&next), Ok(Reply::Integer(0)));
    for other in ["PEXPIRE k 101", "PEXPIRE k 92", "PERSIST k"] {
        cluster.say(other);
        assert_eq!(cluster.send(&next), Err(CONFLICT.to_owned()), "{other}");
    }
}

#[test]
fn a_deadline_that_has_passed_at_apply_removes_the_key() {
    let mut cluster = Cluster::new();
    cluster.say("SET k v EX 60");
    cluster.send(&script(1, &[], &[put("k", "w", Expiry::At(START - 1))], 0)).unwrap();
    assert_eq!(cluster.rows(), 0);
}

#[test]
fn an_effect_beyond_the_limits_refuses_the_whole_script() {
    let mut cluster = Cluster::new();
    let bytes = |length| Bytes::from(vec![b'x'; length]);
    for (database, key, value) in [(16, 1, 1), (0, 1_025, 1), (0, 1, (1 << 20) + 1)] {
        let bad = Effect::Put { database, key: bytes(key), value: bytes(value), expiry: Expiry::Never };
        assert_eq!(
            cluster.send(&script(1, &[], &[put("k", "v", Expiry::Never), bad], 0)),
            Err("bad_effect".to_owned())
        );
    }
    assert_eq!(cluster.rows(), 0);
}

#[test]
fn a_command_needs_the_permissions_of_redis_for_each_key() {
    let needs = |command: Command| {
        let mut all = Vec::new();
        Store.command_needs(&command, &mut |need| {
            all.push(match need.names {
                names if need.service != "redis" => format!("{}:{names:?}={}", need.service, need.level),
                Names::Prefix(prefix) => format!("{prefix}={}", need.level),
                other => format!("{other:?}={}", need.level),
            });
        });
        all.join(" ")
    };
    let watched = Cluster::new().watch("w");
    assert_eq!(needs(Command::Call(call("SET a/\u{ff}b v"))), "a/=write");
    assert_eq!(
        needs(multi(&watched, &["GET a", "RENAME b c", "KEYS d*"])),
        "w=read a=read b=write c=write d=read"
    );
    assert_eq!(needs(Command::Pipeline { calls: vec![call("INCR a"), call("DEL b")] }), "a=write b=write");
    assert_eq!(needs(multi(&[], &["TIME"])), "Any=read");
    let shared = "All=admin counter:All=write register:All=write";
    let effects =
        [put("a", "", Expiry::Keep), Effect::Remove { database: 1, key: "b".into() }, Effect::Flush(None)];
    assert_eq!(needs(script(1, &watched, &effects, 0)), format!("w=read a=write b=write {shared}"));
    assert_eq!(needs(Command::Flush(Flush::of(Some(1)))), "All=admin");
    assert!(needs(multi(&[], &["FLUSHDB"])).contains(shared));
    assert_eq!(needs(Command::Flush(Flush::of(None))), shared);
}
