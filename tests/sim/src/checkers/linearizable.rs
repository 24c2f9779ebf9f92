//! Linearizability: for each register, one order of the operations explains all replies, and agrees
//! with real time. Porcupine searches for that order. Also, a read includes all writes that were
//! acknowledged before it, to any register.
//!
//! Each unknown outcome would double the search. But the journal tells whether such a write was
//! applied, and which value it replaced. So the search is short, and needs no time limit.

use std::collections::BTreeMap;

use porcupine_rs::{Model, Operation, check_operations};
use quorate_client::ReadLevel;

use crate::history::{History, Moment, Outcome, Read};
use crate::journal::{Change, Id, Key};
use crate::world::Broken;

const RULE: &str = "linearizability";
/// Lease reads are only promised while the clocks run at "about the same speed".
const MAX_LEASE_DRIFT: f64 = 0.001;

#[derive(Debug, Clone, Copy)]
struct Register;

/// An operation finds one value, and leaves one. For a read or a refused write, they are equal.
#[derive(Debug, Clone, Copy)]
struct Step {
    finds: Option<Id>,
    leaves: Option<Id>,
}

impl Model for Register {
    type State = Option<Id>;
    type Op = Step;
    type Metadata = ();

    fn init() -> Option<Id> {
        None
    }

    fn step(value: &Option<Id>, step: &Step) -> (bool, Option<Id>) {
        (*value == step.finds, step.leaves)
    }
}

pub(super) fn check(history: &History, drift: f64) -> Result<(), Broken> {
    let is_promised = |read: &&Read| match read.level {
        ReadLevel::Linearizable => true,
        ReadLevel::Lease => drift <= MAX_LEASE_DRIFT,
        ReadLevel::Stale { .. } => false,
    };
    let reads: Vec<&Read> = history.reads.iter().filter(is_promised).collect();
    for read in &reads {
        if let Some(write) = history.missed_by(read, |write| write.returned < read.called) {
            return Err(Broken::new(RULE, format!("the {read} misses the earlier {write}")));
        }
    }
    match operations(history, &reads).iter().find(|(_, operations)| !check_operations(operations)) {
        Some((key, _)) => {
            Err(Broken::new(RULE, format!("no order explains the operations on register {key}")))
        }
        None => Ok(()),
    }
}

/// Returns the operations on each register.
fn operations(history: &History, reads: &[&Read]) -> BTreeMap<Key, Vec<Operation<Register>>> {
    let mut registers = BTreeMap::<_, Vec<_>>::new();
    let mut add = |key, called: Moment, returned: Option<Moment>, op| {
        let (call_time, return_time) = (called.order as i64, returned.map_or(i64::MAX, |at| at.order as i64));
        let operation = Operation { client_id: None, call_time, return_time, op, metadata: None };
        registers.entry(key).or_default().push(operation);
    };
    // A write that is repeated takes effect between its first call and its first reply.
    let mut replied = BTreeMap::new();
    for (write, _) in history.acknowledged() {
        let first = replied.entry(write.id).or_insert(write.returned);
        *first = write.returned.min(*first);
    }
    for Change { key, id, previous } in history.journal.iter().map(|entry| entry.change) {
        add(
            key,
            history.writes[id].called,
            replied.get(&id).copied(),
            Step { finds: previous, leaves: Some(id) },
        );
    }
    let sees = |value| Step { finds: value, leaves: value };
    for write in &history.writes {
        if let Outcome::Refused(value) = write.outcome {
            add(write.key, history.writes[write.id].called, Some(write.returned), sees(value));
        }
    }
    for read in reads {
        add(read.key, read.called, Some(read.returned), sees(read.seen.value));
    }
    registers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::examples::{read, two_writes, write};

    #[test]
    fn a_read_must_include_an_acknowledged_write() {
        let old_read = |time, level, drift| {
            check(&History { reads: vec![read(0, time, level)], ..two_writes() }, drift).is_ok()
        };
        assert!(old_read(25..50, ReadLevel::Linearizable, 0.0));
        assert!(!old_read(40..50, ReadLevel::Linearizable, 0.1));
        assert!(!old_read(40..50, ReadLevel::Lease, 0.0));
        assert!(old_read(40..50, ReadLevel::Lease, 0.1));
    }

    #[test]
    fn an_unknown_write_may_take_effect_late_but_not_be_undone() {
        let mut history = two_writes();
        history.writes[1].outcome = Outcome::Unknown;
        history.reads =
            vec![read(0, 40..50, ReadLevel::Linearizable), read(1, 60..70, ReadLevel::Linearizable)];
        assert_eq!(check(&history, 0.0), Ok(()));
        history.writes.push(write(2, 80..90, Outcome::Refused(Some(0))));
        assert!(check(&history, 0.0).is_err());
    }
}
