//! Linearizability: for each register, one order of the operations explains all replies, and agrees
//! with real time. Porcupine searches for that order. Also, a read includes all writes that were
//! acknowledged before it, to any register.
//!
//! In general, the search is exponential in the number of concurrent operations. Here, at most one
//! operation fits each state, so it is linear and needs no time limit:
//!
//! - The journal tells whether a write with an unknown outcome was applied, and what it replaced.
//! - No value is written twice. So all reads of a value precede the write that replaces it. If any
//!   order of these reads agrees with real time, the order of their calls does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::ReadLevel;
use quorate_harness::linearizable::{Action, Step, is_linearizable};

use crate::history::{History, Moment, Outcome, Read};
use crate::journal::{Change, Id, Key};
use crate::world::Broken;

const RULE: &str = "linearizability";
/// Lease reads are only promised while the clocks run at "about the same speed".
const MAX_LEASE_DRIFT: f64 = 0.001;
/// No seed has a longer lease.
const MAX_LEASE: Duration = Duration::from_secs(2);

/// The value of a register, and how often that value has been read.
type State = (Option<Id>, usize);

pub(super) fn check(history: &History, drift: f64) -> Result<(), Broken> {
    let is_promised = |read: &&Read| match read.level {
        ReadLevel::Linearizable => true,
        ReadLevel::Lease => {
            let lease = read.called.time.saturating_sub(MAX_LEASE)..read.returned.time;
            drift <= MAX_LEASE_DRIFT && history.standstill(lease).is_zero()
        }
        ReadLevel::Stale { .. } => false,
    };
    let reads: Vec<&Read> = history.reads.iter().filter(is_promised).collect();
    for read in &reads {
        if let Some(write) = history.missed_by(read, |write| write.returned < read.called) {
            return Err(Broken::new(RULE, format!("the {read} misses the earlier {write}")));
        }
    }
    match operations(history, &reads).iter().find(|(_, operations)| !is_linearizable(operations)) {
        Some((key, _)) => {
            Err(Broken::new(RULE, format!("no order explains the operations on register {key}")))
        }
        None => Ok(()),
    }
}

/// Returns the operations on each register.
fn operations(history: &History, reads: &[&Read]) -> BTreeMap<Key, Vec<Step<State>>> {
    let mut registers = BTreeMap::<_, Vec<_>>::new();
    let mut add = |key, called: Moment, returned: Option<Moment>, found, left| {
        let (called, returned) = (called.order, returned.map(|at| at.order));
        let step = Step { called, returned, found: Some(found), action: Action::Write(left) };
        registers.entry(key).or_default().push(step);
    };
    // A refused write has read the value too. A write that is repeated begins with its first call.
    let refusals = history.writes.iter().filter_map(|write| match write.outcome {
        Outcome::Refused(value) => Some((history.writes[write.id].called, write.returned, write.key, value)),
        _ => None,
    });
    let reads = reads.iter().map(|read| (read.called, read.returned, read.key, read.seen.value));
    let mut counts = BTreeMap::new();
    for (called, returned, key, value) in reads.chain(refusals).collect::<BTreeSet<_>>() {
        let count = counts.entry((key, value)).or_insert(0);
        add(key, called, Some(returned), (value, *count), (value, *count + 1));
        *count += 1;
    }
    let mut first_replies = BTreeMap::new();
    for (write, _) in history.acknowledged() {
        let first = first_replies.entry(write.id).or_insert(write.returned);
        *first = write.returned.min(*first);
    }
    for Change { key, id, previous } in history.journal.iter().map(|entry| entry.change) {
        let count = counts.get(&(key, previous)).copied().unwrap_or(0);
        let (called, returned) = (history.writes[id].called, first_replies.get(&id).copied());
        add(key, called, returned, (previous, count), (Some(id), 0));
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

    #[test]
    fn many_concurrent_reads_are_checked_at_once() {
        let mut history = two_writes();
        history.writes[1].outcome = Outcome::Unknown;
        history.reads = (0..100).map(|n| read(0, 40 + n..300 - n, ReadLevel::Linearizable)).collect();
        assert_eq!(check(&history, 0.0), Ok(()));
        history.reads.push(read(1, 30..35, ReadLevel::Linearizable));
        assert!(check(&history, 0.0).is_err());
    }
}
