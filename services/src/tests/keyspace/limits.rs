//! The bounds on one command, on one log entry, and on the state.

use quorate_machine::SystemCommand;
use quorate_machine::delta::{Author, Command as Delta};
use quorate_machine::versions::{VERSION_3, VERSION_4, Versions};
use quorate_redis::{MAX_VALUE_BYTES, Reply};
use quorate_service::POSTPONED;
use quorate_testing::Replicas;

use super::{Cluster, applied, call, call_in, delta, multi, reply};
use crate::keyspace::{Applied, Command, Flush, MAX_OPERATIONS};

fn with_a_large_value() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.say(&format!("SETRANGE big {} x", MAX_VALUE_BYTES - 1));
    cluster
}

#[test]
fn a_transaction_beyond_a_limit_changes_nothing() {
    let mut cluster = with_a_large_value();
    for (line, count) in [("GET big", 5), ("STRLEN big", 256), ("KEYS x*", 65), ("TIME", MAX_OPERATIONS)] {
        let lines = [vec!["INCR n"], vec![line; count]].concat();
        assert_eq!(cluster.send(&multi(&[], &lines)), Err("too_large".to_owned()), "{line}");
    }
    assert_eq!(cluster.say("EXISTS n"), Reply::Integer(0));
    assert!(cluster.send(&multi(&[], &["GET big"; 4])).is_ok());
}

#[test]
fn a_transaction_can_have_4096_writes() {
    let mut cluster = Cluster::new();
    cluster.send(&multi(&[], &["INCR n"; 4_096])).unwrap();
    assert_eq!(cluster.say("GET n"), Reply::bulk("4096"));
}

#[test]
fn a_full_entry_postpones_the_rest_of_one_principals_commands() {
    let mut cluster = with_a_large_value();
    let session = cluster.open_session();
    let (large, small) = (delta(&Command::Call(call("GETEX big"))), delta(&Command::Call(call("INCR n"))));
    let stamped = Delta { session, sequence: 1, ..small.clone() };
    let others = Delta { author: Author { principal: 7, checked: 0 }, ..small };
    let deltas = [vec![large; 9], vec![stamped.clone(), others]].concat();
    let replies: Vec<_> = cluster.entry(&deltas).into_iter().map(reply).collect();
    assert!(
        replies[..8]
            .iter()
            .all(|reply| matches!(reply, Ok(Reply::Bulk(big)) if big.len() == MAX_VALUE_BYTES))
    );
    assert_eq!(replies[8..], [Err(POSTPONED.to_owned()), Err(POSTPONED.to_owned()), Ok(Reply::Integer(1))]);
    assert_eq!(reply(cluster.apply(stamped)), Ok(Reply::Integer(2)), "the session has stored the refusal");
}

#[test]
fn a_flush_takes_bounded_steps() {
    let mut cluster = Cluster::new();
    for (database, value) in [(0, "1"), (0, "text"), (1, "x"), (15, "x")] {
        let pairs: String = (0..800).map(|number| format!(" {number}{value} {value}")).collect();
        cluster.send(&Command::Call(call_in(database, &format!("MSET{pairs}")))).unwrap();
    }
    let mut flush = |database| {
        let (mut rest, mut rows) = (Some(Flush::of(database)), vec![cluster.rows()]);
        while let Some(step) = rest {
            let result = applied(cluster.apply(delta(&Command::Flush(step))));
            let Ok(Applied::Flushed { rest: next }) = result else { panic!("{result:?}") };
            rest = next;
            rows.push(cluster.rows());
        }
        rows
    };
    assert_eq!(flush(Some(1)), [3_200, 2_400]);
    let rows = flush(None);
    assert!(rows.is_sorted_by(|before, after| before - after <= 1_600) && rows.ends_with(&[0]), "{rows:?}");
}

#[test]
fn a_full_state_still_takes_deletes_and_expiries() {
    let mut cluster = with_a_large_value();
    cluster.say("MSET a 1 b 2 c 3 \0 4");
    cluster.system(&SystemCommand::Set { name: "max-state-size".to_owned(), value: "1MiB".to_owned() });
    assert_eq!(cluster.send(&Command::Call(call("SET new v"))), Err("state_full".to_owned()));
    assert_eq!(cluster.say("EXPIRE a 60"), Reply::Integer(1));
    assert_eq!(cluster.say("DEL a \0"), Reply::Integer(2));
    assert!(cluster.send(&multi(&[], &["GETDEL b", "GET c"])).is_ok());
    assert_eq!(
        applied(cluster.apply(delta(&Command::Flush(Flush::of(None))))),
        Ok(Applied::Flushed { rest: None })
    );
}

#[test]
fn a_full_state_takes_every_kind_of_expiry_from_version_4() {
    for (version, passes) in [(VERSION_3, false), (VERSION_4, true)] {
        let (mut cluster, registry) = (Cluster::new(), crate::tests::registry());
        let versions = Versions { cluster: version, ..registry.versions().clone() };
        cluster.replicas = Replicas::with_versions(registry, &versions);
        cluster.say("MSET a 1 b 2");
        cluster.system(&SystemCommand::Set { name: "max-state-size".to_owned(), value: "1".to_owned() });
        for command in [Command::Call(call("GETEX a EX 60")), multi(&[], &["EXPIRE b 60"])] {
            assert_eq!(cluster.send(&command).is_ok(), passes, "{command:?}");
        }
    }
}
