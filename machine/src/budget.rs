//! Bounds the work and the replies of one log entry, for commands whose cost depends on the state.
//!
//! A short command can read or return a large value, so the size of an entry says nothing about its
//! cost. A service reports the cost with [`Context::spend`](quorate_service::Context::spend).
//!
//! Invariants:
//! - After one command of a spender is postponed, so are all its later ones in that entry. Sending
//!   them again therefore keeps their order. From cluster version 7, that includes the sender's commands for
//!   other services.
//! - The first command of a spender in an entry does not wait for what others have spent.

use std::collections::{BTreeMap, BTreeSet};

use quorate_service::{POSTPONED, Refusal};

use crate::meter::Sender;

/// What all commands of an entry may spend, in bytes.
const ENTRY_BYTES: usize = 8 << 20;
/// What each spender may spend, even if others have used up [`ENTRY_BYTES`].
const RESERVED_BYTES: usize = 256 << 10;
/// A command that spends less is not counted. An entry has at most 4,096 commands.
const FREE_BYTES: usize = 1 << 10;

/// The place of a service in the registry, and a principal.
pub(super) type Spender = (usize, u64);

/// What the current entry has spent.
#[derive(Default)]
pub(super) struct Budget {
    total: usize,
    spent: BTreeMap<Spender, usize>,
    /// The senders that have a postponed command.
    waiting: BTreeSet<Sender>,
    /// The number of sessions that have ended with their tokens.
    pub(super) orphans: usize,
}

impl Budget {
    pub(super) fn spend(&mut self, spender: Spender, bytes: usize) {
        if bytes >= FREE_BYTES {
            self.total += bytes;
            *self.spent.entry(spender).or_default() += bytes;
        }
    }

    /// Makes the sender's further commands wait for a later entry.
    pub(super) fn postpone_all_of(&mut self, sender: Sender) {
        self.waiting.insert(sender);
    }

    #[inline]
    pub(super) fn postpones_all_of(&self, sender: Sender) -> bool {
        self.waiting.contains(&sender)
    }

    pub(super) fn total(&self) -> usize {
        self.total
    }

    /// Whether the next command of `spender` must wait for a later entry.
    pub(super) fn postpones(&self, spender: Spender) -> bool {
        self.total >= ENTRY_BYTES && self.spent.get(&spender).is_some_and(|spent| *spent >= RESERVED_BYTES)
    }
}

/// No session stores this refusal, so it needs no key for its text.
pub(super) fn refusal() -> Refusal {
    let text =
        "the commands before this one have read or written too much: nothing was changed. Send it again";
    Refusal::new(POSTPONED, text).with_status(503)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_those_who_have_spent_much_wait_and_only_if_the_entry_is_full() {
        let heavy = (0, 1);
        let light = (0, 2);
        let mut budget = Budget::default();
        budget.spend(heavy, ENTRY_BYTES - FREE_BYTES);
        (0..4_096).for_each(|_| budget.spend(light, FREE_BYTES - 1));
        assert!(!budget.postpones(heavy));
        budget.spend(light, FREE_BYTES);
        assert!(budget.postpones(heavy) && !budget.postpones(light));
        budget.spend(light, RESERVED_BYTES);
        assert!(budget.postpones(light));
    }
}
