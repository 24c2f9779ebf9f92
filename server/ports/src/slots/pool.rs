//! The open connections on one kind of slot, and the choice of the one that a new connection replaces.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::Open;

/// A search for the least useful connection also notes one more for each this many. So a full port does not
/// look at all its connections for each new one.
const SEARCH_SHARE: usize = 64;

/// How useful an idle connection is: its rank by the rules in [`super`], and the tick since which it is idle.
type Usefulness = (u8, u64);

#[derive(Default)]
pub(super) struct Pool {
    /// By number, so the oldest comes first.
    open: BTreeMap<u64, Open>,
    /// How many of them have not been closed.
    live: usize,
    /// What the last search has found, with the least useful connection last.
    replaceable: Vec<(Usefulness, u64)>,
    /// The tick of that search.
    searched: u64,
}

impl Pool {
    pub(super) fn insert(&mut self, number: u64, open: Open) {
        self.open.insert(number, open);
        self.live += 1;
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.live -= usize::from(self.open.remove(&number).is_some_and(|open| !open.has_ended()));
    }

    pub(super) fn open(&self) -> &BTreeMap<u64, Open> {
        &self.open
    }

    pub(super) fn live(&self) -> usize {
        self.live
    }

    /// Closes each connection that `among` accepts, unless it has a request in progress.
    pub(super) fn end_idle(&mut self, among: impl Fn(&Open) -> bool) {
        self.live -= self.open.values().filter(|open| among(open) && open.end_idle()).count();
    }

    /// Closes the least useful connection. Returns whether one was idle.
    pub(super) fn make_room(&mut self, now: u64) -> bool {
        if std::mem::replace(&mut self.searched, now) != now {
            self.replaceable.clear();
        }
        loop {
            if self.replaceable.is_empty() {
                self.replaceable = self.least_useful(now, 1 + self.open.len() / SEARCH_SHARE, |_| true);
            }
            let Some(found) = self.replaceable.pop() else { return false };
            if self.end_unchanged(found, now) {
                return true;
            }
        }
    }

    /// Like [`Self::make_room`], for the connections that `among` accepts.
    pub(super) fn end_idlest(&mut self, now: u64, among: impl Fn(&Open) -> bool) -> bool {
        while let Some(found) = self.least_useful(now, 1, &among).pop() {
            if self.end_unchanged(found, now) {
                return true;
            }
        }
        false
    }

    /// Up to `count` idle connections, with the least useful one last. Among equals, that is the oldest.
    fn least_useful(&self, now: u64, count: usize, among: impl Fn(&Open) -> bool) -> Vec<(Usefulness, u64)> {
        let idle =
            self.open.iter().filter_map(|(number, open)| Some((usefulness(open, now)?, *number, open)));
        let mut found =
            Vec::from_iter(idle.filter(|(.., open)| among(open)).map(|(rank, number, _)| (rank, number)));
        if found.len() > count {
            found.select_nth_unstable(count);
            found.truncate(count);
        }
        found.sort_unstable_by(|one, other| other.cmp(one));
        found
    }

    /// Closes a connection that a search has found, unless it has ended or has been used since.
    fn end_unchanged(&mut self, (found, number): (Usefulness, u64), now: u64) -> bool {
        let is_ended = self
            .open
            .get(&number)
            .is_some_and(|open| usefulness(open, now) == Some(found) && open.end_idle());
        self.live -= usize::from(is_ended);
        is_ended
    }
}

/// `None` unless the connection is idle.
fn usefulness(Open { activity, .. }: &Open, now: u64) -> Option<Usefulness> {
    let since = activity.idle_since.load(Ordering::Relaxed);
    let rank = match (activity.spoken.load(Ordering::Relaxed), since + 1 < now) {
        (false, true) => 0,
        (true, _) => 1,
        // Its first request may be on its way.
        (false, false) => 2,
    };
    (activity.requests.load(Ordering::SeqCst) == 0).then_some((rank, since))
}
