//! The cursors of `SCAN`. A cursor is a number, and the server remembers which key it stands for. Other
//! servers ask it.
//!
//! Clients never close a cursor, so new ones replace old ones. The principal with the most cursors
//! loses its oldest. So a client that scans all the time does not end the scans of others.

use std::collections::{HashMap, HashSet, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_cluster::node::CursorTable;
use quorate_ports::shares::{Claimant, TokenHash, reserve};
use quorate_redis::Reply;

/// Maximum number of cursors, without the reserve of the administrators.
const MAX_CURSORS: usize = 4_096;
/// The first cursor is a random number below this. So cursors of other servers, or of an earlier
/// start, are almost certainly unknown here. All cursors are exact in the 14 digits that Lua prints.
const FIRST: u64 = 1 << 46;

/// The cursors of a server.
pub(crate) struct Cursors(Mutex<Positions>);

struct Positions {
    next: u64,
    /// The last key that was returned, by cursor.
    keys: HashMap<u64, Bytes>,
    /// Each has at least one cursor.
    owners: HashMap<Option<TokenHash>, Owner>,
}

struct Owner {
    is_administrator: bool,
    /// The oldest comes first.
    cursors: VecDeque<u64>,
}

impl Cursors {
    pub(crate) fn new() -> Self {
        let next = 1 + rand::random::<u64>() % FIRST;
        Self(Mutex::new(Positions { next, keys: HashMap::new(), owners: HashMap::new() }))
    }

    /// Returns a cursor for what follows `key`.
    pub(crate) fn after(&self, key: Bytes, claimant: Claimant) -> u64 {
        let positions = &mut *self.0.lock();
        let cursor = positions.next;
        positions.next += 1;
        positions.keys.insert(cursor, key);
        let new = Owner { is_administrator: claimant.is_administrator, cursors: VecDeque::new() };
        let own = &mut positions.owners.entry(claimant.token).or_insert(new).cursors;
        own.push_back(cursor);
        let excess = claimant.most(MAX_CURSORS).map_or(0, |most| own.len().saturating_sub(most));
        for forgotten in own.drain(..excess) {
            positions.keys.remove(&forgotten);
        }
        positions.keep_limit();
        cursor
    }

    /// Returns the key after which `cursor` continues; `None` for 0. A cursor can be used again, for retries.
    pub(crate) fn position(&self, cursor: u64) -> Result<Option<Bytes>, Reply> {
        match self.key(cursor) {
            None if cursor != 0 => Err(Reply::error(
                "unknown cursor: it comes from another server or from before a restart, or it is too old. Begin \
                 again with 0",
            )),
            key => Ok(key),
        }
    }

    /// The tokens that have cursors.
    pub(crate) fn tokens(&self) -> HashSet<TokenHash> {
        self.0.lock().owners.keys().flatten().copied().collect()
    }

    /// Forgets the cursors of these tokens.
    pub(crate) fn end_held_by(&self, tokens: &HashSet<TokenHash>) {
        let Positions { keys, owners, .. } = &mut *self.0.lock();
        let ended = tokens.iter().filter_map(|token| owners.remove(&Some(*token)));
        for cursor in ended.flat_map(|owner| owner.cursors) {
            keys.remove(&cursor);
        }
    }
}

impl CursorTable for Cursors {
    fn key(&self, cursor: u64) -> Option<Bytes> {
        self.0.lock().keys.get(&cursor).cloned()
    }
}

impl Positions {
    /// Forgets a cursor if there is one too many.
    fn keep_limit(&mut self) {
        let administrators = self.owners.values().filter(|owner| owner.is_administrator);
        let reserved: usize = administrators.map(|owner| owner.cursors.len()).sum();
        if self.keys.len() <= MAX_CURSORS + reserved.min(reserve(MAX_CURSORS)) {
            return;
        }
        let is_within_reserve = reserved <= reserve(MAX_CURSORS);
        let owners =
            self.owners.iter_mut().filter(|(_, owner)| !(owner.is_administrator && is_within_reserve));
        let rank = |owner: &Owner| (owner.cursors.len(), std::cmp::Reverse(owner.cursors.front().copied()));
        let Some((&token, largest)) = owners.max_by_key(|(_, owner)| rank(owner)) else { return };
        if let Some(oldest) = largest.cursors.pop_front() {
            self.keys.remove(&oldest);
        }
        if largest.cursors.is_empty() {
            self.owners.remove(&token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADMINISTRATOR: Claimant = Claimant { token: Some([0; 32]), is_administrator: true, share: None };

    fn principal(number: u8, percent: &str) -> Claimant {
        let settings = Settings { revision: 1, values: [("principal-share".into(), percent.into())].into() };
        Claimant { token: Some([number; 32]), share: Some(settings.principal_share()), ..Claimant::default() }
    }
    use quorate_machine::Settings;

    fn open(cursors: &Cursors, claimant: Claimant, count: usize) -> Vec<u64> {
        (0..count).map(|n| cursors.after(n.to_string().into(), claimant)).collect()
    }

    fn known(cursors: &Cursors, opened: &[u64]) -> usize {
        opened.iter().filter_map(|cursor| cursors.key(*cursor)).count()
    }

    #[test]
    fn the_oldest_cursor_is_forgotten_first() {
        let cursors = Cursors::new();
        let all = open(&cursors, Claimant::default(), MAX_CURSORS + 1);
        assert_eq!(cursors.key(all[0]), None);
        assert_eq!(cursors.key(all[1]), Some("1".into()));
        assert_eq!(cursors.key(all[1]), Some("1".into()), "a retry");
        assert_eq!(cursors.key(0), None);
    }

    #[test]
    fn a_principal_replaces_its_own_cursors_and_loses_them_with_its_token() {
        let cursors = Cursors::new();
        let administrator = open(&cursors, ADMINISTRATOR, reserve(MAX_CURSORS));
        let ada = open(&cursors, principal(1, "25%"), MAX_CURSORS);
        let bob = open(&cursors, principal(2, "100%"), 2 * MAX_CURSORS);
        let counts = || [&administrator, &ada, &bob].map(|opened| known(&cursors, opened));
        assert_eq!(counts(), [reserve(MAX_CURSORS), 1_024, 3_072]);
        cursors.end_held_by(&[[2; 32]].into());
        assert_eq!(counts(), [reserve(MAX_CURSORS), 1_024, 0]);
        assert_eq!(cursors.tokens(), [[0; 32], [1; 32]].into());
    }
}
