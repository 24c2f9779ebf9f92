//! Divides the limits that all clients of a server share: watches, connections and cursors.
//!
//! In a secured cluster, administrators have a *reserve* on top of each limit. Every other principal
//! may hold at most its *share* of the limit (the setting `principal-share`). A principal has one
//! valid token at a time, so the hash of that token stands for it here.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_machine::Share;

/// The hash of a token's secret.
pub type TokenHash = [u8; 32];

/// Returns the reserve on top of a limit. It stays small if the system allows few open files.
pub fn reserve(limit: usize) -> usize {
    (limit / 16).clamp(2, 32)
}

/// Who wants a part of a shared limit. The default has no token, no share and no reserve: it is
/// anybody in a cluster that is not secured.
#[derive(Debug, Clone, Copy, Default)]
pub struct Claimant {
    /// `None` for a server, and in a cluster that is not secured.
    pub token: Option<TokenHash>,
    /// Whether the claimant may use the reserve.
    pub is_administrator: bool,
    /// `None` if the claimant may use the whole limit.
    pub share: Option<Share>,
}

impl Claimant {
    /// A server, or a detector or manager with its certificate.
    pub const SERVER: Self = Self { token: None, is_administrator: true, share: None };

    /// How much of `limit` the claimant may hold, if it has a share.
    pub fn most(&self, limit: usize) -> Option<usize> {
        self.share.map(|share| share.of(limit))
    }
}

/// Why a claimant gets no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exhausted {
    /// The limit is reached.
    Limit,
    /// The principal holds its share, which is this number.
    Share(usize),
}

impl Exhausted {
    /// The message for the client. `what` is a plural, such as `watches`.
    pub fn describe(self, what: &str) -> String {
        match self {
            Self::Limit => {
                format!("this server has reached its maximum number of {what}; use another server")
            }
            Self::Share(most) => format!(
                "this token has {most} {what} on this server, which is its share: nothing was done. End one \
                 of them, or ask an administrator to raise the setting principal-share"
            ),
        }
    }
}

/// Counts who holds how much of a limit.
pub struct Quota {
    limit: usize,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    by_administrators: usize,
    by_others: usize,
    /// No count is 0.
    by_token: HashMap<TokenHash, usize>,
}

impl Quota {
    /// Creates a quota of `limit` units, of which none is taken.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, held: Mutex::default() })
    }

    /// Takes one unit of the limit. Administrators use up their reserve first.
    pub fn take(self: &Arc<Self>, claimant: Claimant) -> Result<Permit, Exhausted> {
        let held = self.held.lock();
        let administrators = held.by_administrators + usize::from(claimant.is_administrator);
        let others = held.by_others + usize::from(!claimant.is_administrator);
        if others + administrators.saturating_sub(reserve(self.limit)) > self.limit {
            return Err(Exhausted::Limit);
        }
        self.count(held, claimant)
    }

    /// Whether more than half of the limit, and of the claimant's share, is free.
    pub(crate) fn is_half_free(&self, claimant: Claimant) -> bool {
        let held = self.held.lock();
        let own = claimant.token.and_then(|token| held.by_token.get(&token).copied()).unwrap_or(0);
        2 * (held.by_administrators + held.by_others) < self.limit
            && claimant.most(self.limit).is_none_or(|most| 2 * own < most)
    }

    /// Like [`Self::take`], but checks only the share. The caller enforces the limit.
    pub fn take_share(self: &Arc<Self>, claimant: Claimant) -> Result<Permit, Exhausted> {
        self.count(self.held.lock(), claimant)
    }

    fn count(
        self: &Arc<Self>,
        mut held: MutexGuard<'_, Held>,
        claimant: Claimant,
    ) -> Result<Permit, Exhausted> {
        if let Some(token) = claimant.token {
            let own = held.by_token.get(&token).copied().unwrap_or(0);
            if let Some(most) = claimant.most(self.limit).filter(|most| own >= *most) {
                return Err(Exhausted::Share(most));
            }
            held.by_token.insert(token, own + 1);
        }
        *held.of_kind(&claimant) += 1;
        Ok(Permit { quota: Arc::clone(self), claimant })
    }

    /// The tokens that hold something.
    pub fn tokens(&self) -> HashSet<TokenHash> {
        self.held.lock().by_token.keys().copied().collect()
    }
}

impl Held {
    fn of_kind(&mut self, claimant: &Claimant) -> &mut usize {
        if claimant.is_administrator { &mut self.by_administrators } else { &mut self.by_others }
    }
}

/// One unit of a [`Quota`]. Dropping it gives the unit back.
pub struct Permit {
    quota: Arc<Quota>,
    /// Whom the unit counts against.
    pub claimant: Claimant,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut held = self.quota.held.lock();
        *held.of_kind(&self.claimant) -= 1;
        if let Some(token) = self.claimant.token
            && let Entry::Occupied(mut own) = held.by_token.entry(token)
        {
            *own.get_mut() -= 1;
            if *own.get() == 0 {
                own.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_machine::Settings;

    use super::*;

    /// A principal whose share is `percent`, such as `25%`.
    fn principal(number: u8, percent: &str) -> Claimant {
        let values = [("principal-share".to_owned(), percent.to_owned())].into();
        let share = Settings { revision: 1, values }.principal_share();
        Claimant { token: Some([number; 32]), is_administrator: false, share: Some(share) }
    }

    const ADMINISTRATOR: Claimant = Claimant { token: Some([0; 32]), is_administrator: true, share: None };

    /// Takes all that the claimant can get.
    fn take_all(quota: &Arc<Quota>, claimant: Claimant) -> Vec<Permit> {
        std::iter::from_fn(|| quota.take(claimant).ok()).collect()
    }

    #[test]
    fn a_principal_gets_its_share_and_administrators_their_reserve() {
        let quota = Quota::new(100);
        let (ada, bob) = (take_all(&quota, principal(1, "60%")), take_all(&quota, principal(2, "60%")));
        let administrator = take_all(&quota, ADMINISTRATOR);
        assert_eq!([ada.len(), bob.len(), administrator.len()], [60, 40, reserve(100)]);
        drop(bob);
        assert_eq!(quota.take(principal(1, "60%")).err(), Some(Exhausted::Share(60)));
        assert_eq!(take_all(&quota, Claimant::default()).len(), 40, "the reserve is on top of the limit");
        drop((ada, administrator));
        assert!(quota.tokens().is_empty());
        assert_eq!(take_all(&quota, ADMINISTRATOR).len(), 100 + reserve(100));
    }
}
