//! Which principal holds which sessions: a copy in memory of the table `owners`, in both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};

use quorate_service::tables::View;

use crate::reply_rows::ByNumber;
use crate::session_row::OWNERS;

#[derive(Clone, Default)]
pub(super) struct Owners {
    by_session: ByNumber<u64>,
    /// No set is empty.
    by_principal: BTreeMap<u64, BTreeSet<u64>>,
    /// The principals that still hold sessions, although their tokens have ended.
    former: BTreeSet<u64>,
}

impl Owners {
    pub(super) fn read(view: &View<'_>) -> Self {
        let mut owners = Self::default();
        view.range(&OWNERS, (Bound::Unbounded, Bound::Unbounded), |session, principal| {
            owners.opened(session, principal);
            ControlFlow::Continue(())
        });
        owners
    }

    /// The principal that opened a session; 0 for nobody.
    pub(super) fn of(&self, session: u64) -> u64 {
        self.by_session.get(&session).copied().unwrap_or(0)
    }

    /// The sessions of each principal that has any.
    pub(super) fn held(&self) -> &BTreeMap<u64, BTreeSet<u64>> {
        &self.by_principal
    }

    pub(super) fn opened(&mut self, session: u64, principal: u64) {
        if principal != 0 {
            self.by_session.insert(session, principal);
            self.by_principal.entry(principal).or_default().insert(session);
        }
    }

    pub(super) fn ended(&mut self, session: u64) {
        let Some(principal) = self.by_session.remove(&session) else { return };
        let sessions = self.by_principal.entry(principal).or_default();
        sessions.remove(&session);
        if sessions.is_empty() {
            self.by_principal.remove(&principal);
            self.former.remove(&principal);
        }
    }

    /// Finds the principals whose tokens have ended. Call it after each change of the permissions.
    pub(super) fn find_former(&mut self, exists: impl Fn(u64) -> bool) {
        self.former = self.by_principal.keys().copied().filter(|principal| !exists(*principal)).collect();
    }

    /// The sessions whose tokens have ended.
    pub(super) fn orphans(&self) -> impl Iterator<Item = u64> {
        self.former.iter().filter_map(|principal| self.by_principal.get(principal)).flatten().copied()
    }
}
