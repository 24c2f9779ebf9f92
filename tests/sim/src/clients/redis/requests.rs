//! The commands of each write and read, and what their replies mean.

use super::connection::{Command, Value, command};
use crate::appends::{Id, Outcome, Read};

/// The length of an id in the log, in bytes.
const WIDTH: usize = 5;
/// The TTL outlasts every run. It gives the conditions of later scripts a deadline.
const APPEND: &str = "
    local log = (redis.call('GET', 'log') or '') .. ARGV[1]
    redis.call('SET', 'log', log)
    redis.call('SET', 'count', (redis.call('GET', 'count') or 0) + 1, 'EX', 3600)
    return #log";
const READ: &str = "return {redis.call('GET', 'log'), redis.call('GET', 'count')}";

fn entry(id: Id) -> String {
    format!("{id:WIDTH$}")
}

pub(super) fn append(id: Id) -> Command {
    command(&["APPEND", "log", &entry(id)])
}

pub(super) fn script(id: Id) -> Command {
    command(&["EVAL", APPEND, "0", &entry(id)])
}

pub(super) fn multi(commands: impl IntoIterator<Item = Command>) -> Vec<Command> {
    [command(&["MULTI"])].into_iter().chain(commands).chain([command(&["EXEC"])]).collect()
}

/// A transaction that replaces both keys with the successors of what `read` has returned.
pub(super) fn overwrite(read: &Read, id: Id) -> Vec<Command> {
    let log: String = read.log.iter().copied().map(entry).collect();
    multi([command(&["MSET", "log", &log, "count", &(read.count + 1).to_string()]), append(id)])
}

pub(super) fn draw_read() -> Vec<Command> {
    match rand::random_range(0..4) {
        0 => vec![command(&["MGET", "log", "count"])],
        1 => multi([command(&["GET", "log"]), command(&["GET", "count"])]),
        _ => vec![command(&["EVAL", READ, "0"])],
    }
}

/// Each write ends with a command that returns the length of the log.
pub(super) fn outcome(reply: &Value) -> Outcome {
    match reply {
        Value::Text(bytes) => Outcome::Applied(bytes.parse::<usize>().expect("a length") / WIDTH),
        Value::List(replies) => outcome(replies.last().expect("a transaction has commands")),
        Value::Error(error) if error.starts_with("UNKNOWN") => Outcome::Unknown,
        Value::Error(_) | Value::Nil => Outcome::NotApplied,
    }
}

/// Returns `None` for an error.
pub(super) fn read(reply: &Value, known: usize) -> Option<Read> {
    let Value::List(keys) = reply else { return None };
    let text = |key: usize| match &keys[key] {
        Value::Text(text) => Some(text),
        Value::Nil => None,
        other => panic!("a key has the value {other:?}"),
    };
    let ids = text(0).into_iter().flat_map(|log| log.split_whitespace());
    let log = ids.map(|id| id.parse().expect("an id")).collect();
    Some(Read { known, log, count: text(1).map_or(0, |count| count.parse().expect("a count")) })
}
