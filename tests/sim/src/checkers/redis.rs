//! Commands, transactions and scripts on the Redis port are atomic and linearizable, and count once.
//!
//! `WATCH` and the conditions of scripts protect writes that replace the whole log. If they fail to,
//! an acknowledged write vanishes from it.

use std::collections::BTreeSet;

use crate::appends::{Appends, Attempt, Form, Id, Outcome, Read};
use crate::world::Broken;

/// `log` is the last value of that key.
pub(crate) fn check(appends: &Appends, log: &[Id]) -> Result<(), Broken> {
    let mut seen = BTreeSet::new();
    for &id in log {
        let mut attempts = appends.attempts.iter().filter(|attempt| attempt.id == id);
        if !seen.insert(id) {
            return Err(Broken::new("exactly once", format!("the log has {} twice", appends.describe(id))));
        }
        if attempts.all(|attempt| attempt.outcome == Outcome::NotApplied) {
            return Err(Broken::new(
                "\"not applied\" is true",
                format!("the log has {}", appends.describe(id)),
            ));
        }
    }
    appends.attempts.iter().try_for_each(|attempt| check_write(appends, attempt, log))?;
    appends.reads.iter().try_for_each(|read| check_read(appends, read, log))
}

fn check_write(
    appends: &Appends,
    &Attempt { id, known, outcome }: &Attempt,
    log: &[Id],
) -> Result<(), Broken> {
    let place = log.iter().position(|other| *other == id).map(|index| index + 1);
    let rule = match outcome {
        Outcome::Applied(length) if place != Some(length) => "no lost update",
        _ if place.is_some_and(|place| place <= known) => "linearizability",
        _ => return Ok(()),
    };
    let write = appends.describe(id);
    Err(Broken::new(
        rule,
        format!("{write} began after {known} writes, was {outcome:?}, and has place {place:?}"),
    ))
}

fn check_read(appends: &Appends, read: &Read, log: &[Id]) -> Result<(), Broken> {
    let counted = read.log.iter().filter(|id| appends.forms[**id] != Form::Command).count();
    let rule = if !log.starts_with(&read.log) {
        "reads return only what is committed"
    } else if read.log.len() < read.known {
        "linearizability"
    } else if read.count != counted {
        "transactions and scripts are atomic"
    } else {
        return Ok(());
    };
    Err(Broken::new(rule, format!("a Redis client got {read:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rule that is broken if a command is acknowledged, and a script follows with `outcome`.
    fn broken(outcome: Outcome, reads: Vec<Read>, log: &[Id]) -> Option<&'static str> {
        let first = Attempt { id: 0, known: 0, outcome: Outcome::Applied(1) };
        let attempts = vec![first, Attempt { id: 1, known: 1, outcome }];
        let appends = Appends { forms: vec![Form::Command, Form::Script], attempts, reads };
        check(&appends, log).err().map(|broken| broken.rule)
    }

    #[test]
    fn the_log_must_explain_the_replies_to_writes() {
        for (outcome, log, rule) in [
            (Outcome::Applied(2), &[0, 1][..], None),
            (Outcome::Unknown, &[0, 1], None),
            (Outcome::Unknown, &[0], None),
            (Outcome::Unknown, &[0, 1, 1], Some("exactly once")),
            (Outcome::NotApplied, &[0, 1], Some("\"not applied\" is true")),
            (Outcome::Applied(1), &[1], Some("no lost update")),
        ] {
            assert_eq!(broken(outcome, Vec::new(), log), rule, "{outcome:?}, {log:?}");
        }
    }

    #[test]
    fn a_read_must_be_whole_current_and_committed() {
        let read = |seen: &[Id], count, log| {
            broken(Outcome::Unknown, vec![Read { known: 1, log: seen.to_vec(), count }], log)
        };
        assert_eq!(read(&[0, 1], 1, &[0, 1]), None);
        assert_eq!(read(&[0, 1], 0, &[0, 1]), Some("transactions and scripts are atomic"));
        assert_eq!(read(&[], 0, &[0, 1]), Some("linearizability"));
        assert_eq!(read(&[0, 1], 1, &[0]), Some("reads return only what is committed"));
    }
}
