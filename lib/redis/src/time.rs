//! When keys expire.
//!
//! A key expires on the uptime, a clock that stops while the cluster cannot commit. A Unix time
//! becomes a remaining time when its command runs.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// How far the two clocks may drift apart before a deadline forgets its Unix time, in milliseconds.
const MAX_DRIFT: u64 = 1_000;

/// The current time on both clocks, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The clock on which keys expire.
    pub uptime: u64,
    /// Since the Unix epoch.
    pub unix: u64,
}

/// When a key expires, in milliseconds. Stored by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// The key is absent from this uptime on.
    pub uptime: u64,
    /// The Unix time that the client gave, if it gave one. Only replies depend on it.
    pub unix: Option<u64>,
}

impl Deadline {
    /// The milliseconds that are left.
    fn remaining(self, now: Now) -> u64 {
        self.uptime.saturating_sub(now.uptime)
    }

    /// The Unix time of the deadline: the one that the client gave, unless an outage has moved it.
    fn unix_time(self, now: Now) -> u64 {
        let expected = now.unix.saturating_add(self.remaining(now));
        self.unix.filter(|given| given.abs_diff(expected) <= MAX_DRIFT).unwrap_or(expected)
    }
}

/// What a write does to the deadline of its key. Stored by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// The key keeps its deadline or its lease. A new key has neither.
    Keep,
    /// The key does not expire.
    Never,
    /// The key expires this many milliseconds after the write.
    After(u64),
    /// The key expires at this Unix time, in milliseconds.
    At(u64),
    /// The key takes over the deadline of another key.
    Until(Deadline),
}

impl Expiry {
    /// The deadline after a write at `now`, of a key that had the deadline `previous`.
    pub fn deadline(self, now: Now, previous: Option<Deadline>) -> Option<Deadline> {
        let after = |millis, unix| Some(Deadline { uptime: now.uptime.saturating_add(millis), unix });
        match self {
            Self::Keep => previous,
            Self::Never => None,
            Self::After(millis) => after(millis, None),
            Self::At(unix) => after(unix.saturating_sub(now.unix), Some(unix)),
            Self::Until(deadline) => Some(deadline),
        }
    }
}

/// How a command counts time, named after the options of `SET`. Stored by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Seconds from now.
    Ex,
    /// Milliseconds from now.
    Px,
    /// Seconds since the Unix epoch.
    ExAt,
    /// Milliseconds since the Unix epoch.
    PxAt,
}

impl Unit {
    fn is_absolute(self) -> bool {
        matches!(self, Self::ExAt | Self::PxAt)
    }

    fn millis(self) -> i64 {
        if matches!(self, Self::Ex | Self::ExAt) { 1_000 } else { 1 }
    }

    /// The milliseconds from the origin of this unit to a deadline.
    fn count(self, deadline: Deadline, now: Now) -> u64 {
        if self.is_absolute() { deadline.unix_time(now) } else { deadline.remaining(now) }
    }

    /// Expresses a deadline in this unit. Seconds are rounded to the nearest.
    pub(crate) fn express(self, deadline: Deadline, now: Now) -> i64 {
        let millis = i64::try_from(self.count(deadline, now)).unwrap_or(i64::MAX);
        millis.saturating_add(self.millis() / 2) / self.millis()
    }
}

/// A time as the client gave it. Stored by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Time {
    /// May be negative.
    pub amount: i64,
    /// What `amount` counts.
    pub unit: Unit,
}

impl Time {
    /// The Unix time in milliseconds; `None` if it does not fit into 64 bits.
    pub(crate) fn unix(self, now: Now) -> Option<i64> {
        let origin = if self.unit.is_absolute() { 0 } else { now.unix };
        self.amount.checked_mul(self.unit.millis())?.checked_add_unsigned(origin)
    }

    /// Whether this time is before or after a deadline.
    pub(crate) fn compare(self, deadline: Deadline, now: Now) -> Ordering {
        (i128::from(self.amount) * i128::from(self.unit.millis())).cmp(&self.unit.count(deadline, now).into())
    }

    /// The expiry at this time; `None` if the time has come, or is out of range.
    pub(crate) fn expiry(self, now: Now) -> Option<Expiry> {
        let unix = u64::try_from(self.unix(now)?).ok().filter(|unix| *unix > now.unix)?;
        Some(if self.unit.is_absolute() { Expiry::At(unix) } else { Expiry::After(unix - now.unix) })
    }
}
