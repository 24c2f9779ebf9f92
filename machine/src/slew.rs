//! A span in which the logged time is ahead of the wall clocks.
//!
//! The logged time never goes back. So after a wrong clock has moved it ahead, it runs at half speed until
//! the wall clocks have caught up. Its lead is therefore always its distance from the end of the span.

use quorate_service::Millis;
use quorate_service::tables::Table;
use serde::{Deserialize, Serialize};

/// The last span. Absent before cluster version 5.
pub(crate) const LAST: Table<(), Slew> = Table::new("slew");

/// The span, in wall-clock time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slew {
    /// When the primary has noticed the lead.
    pub since: Millis,
    /// When both clocks are equal again.
    pub until: Millis,
}

impl Slew {
    /// The span that begins when the clocks show `logged` and `wall`.
    pub fn new(logged: Millis, wall: Millis) -> Self {
        Self { since: wall, until: logged + logged.saturating_sub(wall) }
    }

    /// How far the logged time `logged` is ahead of the wall clocks.
    pub fn lead(self, logged: Millis) -> Millis {
        self.until.saturating_sub(logged)
    }

    /// The logged time when `elapsed` milliseconds have passed since it was `logged`.
    pub fn advance(self, logged: Millis, elapsed: Millis) -> Millis {
        logged + elapsed - self.lead(logged).min(elapsed / 2)
    }
}
