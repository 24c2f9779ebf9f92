//! Deadlines on the uptime, and what the answer to a query waits for.
//!
//! A query can run when a deadline has passed on the primary's clock, but no entry says so yet. An
//! answer by the logged uptime would be out of date. An answer by the primary's clock could be
//! contradicted after a failover. So the view notes the deadline, and the server repeats the query
//! after the next tick.

use super::{Readable, Tables, View};
use crate::context::Millis;

/// Compares deadlines with the [uptime](crate::Context::uptime), in commands and in queries.
///
/// ```
/// use quorate_service::{Millis, Table, Timed};
///
/// const DEADLINES: Table<String, Millis> = Table::new("deadlines");
///
/// fn is_reserved(tables: &impl Timed, seat: &String) -> bool {
///     tables.get(&DEADLINES, seat).is_some_and(|deadline| !tables.has_passed(deadline))
/// }
/// ```
pub trait Timed: Readable {
    /// The logged uptime, in milliseconds.
    fn uptime(&self) -> Millis;

    /// Whether the logged uptime has reached `deadline`. Once that is true, it stays true on every
    /// server.
    ///
    /// If a query asks about a deadline that has passed only on the primary's clock, the server
    /// waits for a tick and repeats the query. So
    /// [`next_uptime_deadline`](crate::Service::next_uptime_deadline) must cover the deadline.
    fn has_passed(&self, deadline: Millis) -> bool {
        deadline <= self.uptime()
    }

    /// The milliseconds until `deadline`, or 0. A query counts from the primary's clock, which may
    /// be ahead of the logged uptime.
    fn remaining(&self, deadline: Millis) -> Millis {
        deadline.saturating_sub(self.uptime())
    }

    /// What the built-in keys need to know about the state.
    #[doc(hidden)]
    fn basis(&self) -> Basis;

    /// The *key time*, by which keys expire: the uptime plus the downtime. A query uses the primary's clocks.
    #[doc(hidden)]
    fn key_time(&self) -> Millis {
        self.uptime() + self.downtime()
    }

    /// The difference between [`Self::key_time`] and the uptime.
    #[doc(hidden)]
    fn downtime(&self) -> Millis {
        self.basis().downtime
    }

    /// Like [`Self::has_passed`], for a deadline on the key time.
    #[doc(hidden)]
    fn has_key_time_passed(&self, deadline: Millis) -> bool {
        deadline <= self.key_time()
    }
}

/// If the primary cannot log a tick, a query treats a key as expired this long after its deadline. The next
/// primary may count a little less downtime, and the key must not return then.
const UNLOGGED_EXPIRY: Millis = 2_000;

/// Facts about a state that are equal on all replicas.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Basis {
    /// The finalized cluster version.
    pub cluster_version: u32,
    /// The logged sum of all outages since cluster version 7.
    pub downtime: Millis,
    /// The cluster's first revision, if it was restored from a state before cluster version 7.
    pub restored_at: Option<u64>,
}

/// The primary's clocks during a read. They may be ahead of the logged ones.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PrimaryClocks {
    /// `None` if the primary was not asked, or if its uptime does not run. Otherwise a tick follows for each
    /// deadline that has passed on these clocks.
    pub uptime: Option<Millis>,
    /// 0 if the primary was not asked.
    pub downtime: Millis,
}

impl From<Option<Millis>> for PrimaryClocks {
    fn from(uptime: Option<Millis>) -> Self {
        Self { uptime, downtime: 0 }
    }
}

/// What the answer to a query waits for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Waits {
    /// The last deadline that has passed only on the primary's clock. The answer is then out of date:
    /// repeat the query after the next entry.
    pub uptime: Option<Millis>,
    /// The topic and the time from [`View::wait_for`].
    pub topic: Option<(String, Millis)>,
}

impl Timed for Tables<'_> {
    fn uptime(&self) -> Millis {
        self.uptime
    }

    fn basis(&self) -> Basis {
        self.basis
    }
}

impl Timed for View<'_> {
    fn uptime(&self) -> Millis {
        self.uptime
    }

    fn has_passed(&self, deadline: Millis) -> bool {
        let has_passed = deadline <= self.uptime;
        if !has_passed && Some(deadline) <= self.primary.uptime {
            let mut waits = self.waits.borrow_mut();
            waits.uptime = waits.uptime.max(Some(deadline));
        }
        has_passed
    }

    fn remaining(&self, deadline: Millis) -> Millis {
        deadline.saturating_sub(self.current_uptime())
    }

    fn basis(&self) -> Basis {
        self.basis
    }

    fn key_time(&self) -> Millis {
        self.current_uptime() + self.downtime()
    }

    fn downtime(&self) -> Millis {
        self.basis.downtime.max(self.primary.downtime)
    }

    fn has_key_time_passed(&self, deadline: Millis) -> bool {
        if deadline <= self.uptime + self.basis.downtime {
            return true;
        }
        if self.primary.uptime.is_none() {
            return deadline.saturating_add(UNLOGGED_EXPIRY) <= self.key_time();
        }
        if deadline <= self.key_time() {
            let mut waits = self.waits.borrow_mut();
            waits.uptime = waits.uptime.max(Some(deadline.saturating_sub(self.downtime())));
        }
        false
    }
}

impl Tables<'_> {
    /// Sets the logged uptime.
    #[doc(hidden)]
    #[must_use]
    pub fn at_uptime(self, uptime: Millis) -> Self {
        Self { uptime, ..self }
    }

    /// Sets [`Timed::basis`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_basis(self, basis: Basis) -> Self {
        Self { basis, ..self }
    }
}

impl View<'_> {
    /// Sets the logged uptime, and the primary's clocks.
    #[doc(hidden)]
    #[must_use]
    pub fn at_uptime(self, uptime: Millis, primary: impl Into<PrimaryClocks>) -> Self {
        Self { uptime, primary: primary.into(), ..self }
    }

    /// Sets [`Timed::basis`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_basis(self, basis: Basis) -> Self {
        Self { basis, ..self }
    }

    /// The uptime on the primary's clock if it is known, or else the logged one.
    #[doc(hidden)]
    pub fn current_uptime(&self) -> Millis {
        self.uptime.max(self.primary.uptime.unwrap_or(0))
    }

    /// Makes the query a long poll. The server holds the answer back, and repeats the query after the
    /// service's next event on `topic`. It replies when the query no longer calls this method, or
    /// after `wait_ms` milliseconds, but at most a minute. With 0, it replies at once.
    ///
    /// A query waits for one topic: the last call counts.
    pub fn wait_for(&self, topic: impl Into<String>, wait_ms: Millis) {
        self.waits.borrow_mut().topic = (wait_ms > 0).then(|| (topic.into(), wait_ms));
    }

    /// What the reads of this view wait for.
    #[doc(hidden)]
    pub fn take_waits(&self) -> Waits {
        self.waits.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{MemRows, Scratch};

    #[test]
    fn a_query_waits_for_an_outage_to_be_logged_only_if_the_primary_can_log() {
        let (rows, scratch) = (MemRows::default(), Scratch::default());
        let view = |uptime| {
            View::new(&rows, &scratch, "keys").at_uptime(100, PrimaryClocks { uptime, downtime: 5_000 })
        };
        let running = view(Some(100));
        assert!(!running.has_key_time_passed(5_101) && running.take_waits().uptime.is_none());
        assert!(!running.has_key_time_passed(5_100) && running.take_waits().uptime.is_some());
        let stopped = view(None);
        assert!(stopped.has_key_time_passed(3_100) && !stopped.has_key_time_passed(3_101));
        assert_eq!(stopped.take_waits(), Waits::default());
    }

    #[test]
    fn a_view_waits_for_the_last_deadline_that_has_passed_only_on_the_primary() {
        let (rows, scratch) = (MemRows::default(), Scratch::default());
        let view = View::new(&rows, &scratch, "seats").at_uptime(100, Some(150));
        assert_eq!([100, 151].map(|deadline| view.has_passed(deadline)), [true, false]);
        assert_eq!(view.take_waits(), Waits::default());
        assert_eq!([101, 150, 120].map(|deadline| view.has_passed(deadline)), [false; 3]);
        assert_eq!(view.take_waits().uptime, Some(150));
        assert_eq!([120, 170].map(|deadline| view.remaining(deadline)), [0, 20]);
    }
}
