//! Calls that share a command without being a transaction.

use quorate_machine::delta::Command as Delta;
use quorate_redis::{MAX_VALUE_BYTES, Reply};

use super::{Cluster, call, delta, reply};
use crate::keyspace::{Command, MAX_OPERATIONS};

fn pipeline(lines: &[&str]) -> Command {
    Command::Pipeline { calls: lines.iter().copied().map(call).collect() }
}

#[test]
fn a_pipeline_has_the_replies_of_its_calls_and_counts_once() {
    let lines = ["INCR n", "SET t x", "INCR t", "APPEND t y", "EXPIRE n 9", "GETDEL t", "INCR n"];
    let (mut single, mut cluster) = (Cluster::new(), Cluster::new());
    let replies = Ok(Reply::Array(lines.map(|line| single.say(line)).into()));
    let stamped = Delta { session: cluster.open_session(), sequence: 1, ..delta(&pipeline(&lines)) };
    for _ in 0..2 {
        assert_eq!(reply(cluster.apply(stamped.clone())), replies);
    }
    for line in ["GET n", "PTTL n", "GET t"] {
        assert_eq!(cluster.say(line), single.say(line), "{line}");
    }
}

#[test]
fn a_pipeline_ends_before_a_refused_call_and_after_much_work() {
    let mut cluster = Cluster::new();
    cluster.say(&format!("SETRANGE big {} x", MAX_VALUE_BYTES - 1));
    let too_large = format!("EXISTS{}", " big".repeat(256));
    for (line, count, done) in
        [(&too_large[..], 1, 0), ("STRLEN big", 9, 4), ("TIME", MAX_OPERATIONS, MAX_OPERATIONS - 1)]
    {
        let lines = [vec!["INCR first"], vec![line; count], vec!["INCR last"]].concat();
        let Ok(Reply::Array(replies)) = cluster.send(&pipeline(&lines)) else { panic!("no replies") };
        assert_eq!(replies.len(), 1 + done);
    }
    assert_eq!(cluster.say("MGET first last"), Reply::Array(vec![Reply::bulk("3"), Reply::Null]));
}
