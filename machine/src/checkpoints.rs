//! Checkpoints: numbered deltas at which every replica flushes and reports its state hash.
//!
//! Each replica stores its hash in its own rows, so flushes and snapshots contain it. If the state
//! of a replica differs, its stored hash also differs, even after a restart. The hash covers the
//! rows before the checkpoint's own row was written.

use std::ops::{Bound, ControlFlow};
use std::time::Duration;

use quorate_service::Millis;
use quorate_service::tables::{Damage, Rows, Table, Tables, View, end_of, row_hash};
use serde::{Deserialize, Serialize};

use crate::delta::{SESSION_SERVICE, SYSTEM_SERVICE};
use crate::{number, span};

const MARKS: Table<u64, Mark> = Table::new("checkpoints");

/// Number of checkpoints to keep. Replicas are compared by the newest checkpoint that they share,
/// and a replica may lag a little.
const KEPT: u64 = 8;

/// The shortest interval. A primary checks this often whether a checkpoint is due, so more
/// revisions than requested can pass between two checkpoints.
const LEAST_TIME: Duration = Duration::from_millis(100);
const MOST_TIME: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Mark {
    revision: u64,
    time: Millis,
    hash: u128,
}

/// A checkpoint of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The number of the checkpoint, from 1.
    pub number: u64,
    /// The revision of its delta.
    pub revision: u64,
    /// The logged time of its delta.
    pub time: Millis,
    /// The hash of this replica's state before that delta.
    pub hash: u128,
}

/// Sets the next checkpoint, and returns its number. `hash` is that of all rows.
pub(super) fn set(tables: &mut Tables<'_>, revision: u64, time: Millis, hash: u128) -> u64 {
    let mut number = 0;
    tables.range(&MARKS, (Bound::Unbounded, Bound::Unbounded), |last, _| {
        number = last;
        ControlFlow::Continue(())
    });
    number += 1;
    tables.put(&MARKS, &number, &Mark { revision, time, hash });
    if let Some(old) = number.checked_sub(KEPT) {
        tables.remove(&MARKS, &old);
    }
    number
}

/// The hash of all rows but those of sessions and checkpoints. Builds that word a refusal differently
/// have different rows of these two kinds in cluster version 1.
pub(super) fn data_hash(rows: &dyn Rows) -> Result<u128, Damage> {
    let mut hash = rows.hash();
    for prefix in [format!("{SESSION_SERVICE}\0").into_bytes(), MARKS.prefix(SYSTEM_SERVICE)] {
        let end = end_of(&prefix);
        let scanned = rows.scan(Bound::Included(&prefix), Bound::Excluded(&end), &mut |key, value| {
            hash = hash.wrapping_sub(row_hash(key, value));
            ControlFlow::Continue(())
        });
        scanned.map_err(|e| Damage::Row { row: prefix.escape_ascii().to_string(), cause: e.to_string() })?;
    }
    Ok(hash)
}

/// The stored checkpoints, oldest first.
pub(super) fn read(tables: &View<'_>) -> Vec<Checkpoint> {
    let mut kept = Vec::new();
    tables.range(&MARKS, (Bound::Unbounded, Bound::Unbounded), |number, Mark { revision, time, hash }| {
        kept.push(Checkpoint { number, revision, time, hash });
        ControlFlow::Continue(())
    });
    kept
}

/// How often checkpoints are set. No checkpoint is set if the state has not changed since the last
/// one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Interval {
    /// Never.
    #[default]
    Never,
    /// After this many revisions.
    Revisions(u64),
    /// After this time.
    Time(Duration),
}

impl Interval {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let expected = || {
            "it must be a span of time from 100ms to 168h, such as 60s; a number of revisions, such as 1000; \
             or `never`"
                .to_owned()
        };
        if text == "never" {
            return Ok(Self::Never);
        }
        if let Ok(revisions) = number::parse(text, &(1..=u64::MAX)) {
            return Ok(Self::Revisions(revisions));
        }
        let span = span::parse(text).ok().filter(|span| (LEAST_TIME..=MOST_TIME).contains(span));
        span.map(Self::Time).ok_or_else(expected)
    }

    /// Whether a checkpoint is due at `revision`, if the time since the `last` one is `since`.
    pub fn is_due(self, last: Option<&Checkpoint>, revision: u64, since: Duration) -> bool {
        let new = revision.saturating_sub(last.map_or(0, |last| last.revision));
        match self {
            Self::Never => false,
            Self::Revisions(revisions) => new >= revisions,
            Self::Time(span) => new > 0 && since >= span,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_is_a_number_of_revisions_or_a_time() {
        let parsed = ["never", "1", "1000", "100ms", "1m"].map(|text| Interval::parse(text).unwrap());
        let [never, every, many, short, minute] = parsed;
        assert_eq!(never, Interval::Never);
        assert_eq!((every, many), (Interval::Revisions(1), Interval::Revisions(1_000)));
        let seconds = Duration::from_secs;
        assert_eq!((short, minute), (Interval::Time(LEAST_TIME), Interval::Time(seconds(60))));
        for bad in ["", "0", "-1", "often", "99ms", "169h", "1 apple"] {
            assert!(Interval::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_checkpoint_is_due_after_enough_revisions_or_time() {
        let last = Checkpoint { number: 3, revision: 50, time: 0, hash: 0 };
        let second = Duration::from_secs(1);
        assert!(!Interval::Never.is_due(None, 1_000, second));
        assert!(Interval::Revisions(10).is_due(Some(&last), 60, Duration::ZERO));
        assert!(!Interval::Revisions(10).is_due(Some(&last), 59, second));
        assert!(Interval::Time(second).is_due(Some(&last), 51, second));
        assert!(!Interval::Time(second).is_due(Some(&last), 51, second / 2));
        assert!(!Interval::Time(second).is_due(Some(&last), 50, second), "due without a change");
        assert!(!Interval::Time(second).is_due(None, 0, second), "due without any change");
    }
}
