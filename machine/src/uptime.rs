//! The two logged clocks: the time, and the uptime, which stops while the cluster cannot serve.
//!
//! Keys expire by a third one, the *key time*, which also counts the outages. It is the uptime plus a
//! [downtime](KeyClock::downtime) that begins at 0, so deadlines from before cluster version 7 stay valid.
//!
//! Invariants:
//! - Neither clock goes backwards, and all deltas of an entry see the same values.
//! - Until cluster version 3 is finalized, the uptime equals the time. It continues from that value,
//!   so stored deadlines stay valid.
//! - The row of the uptime exists only while the clocks differ. So the rows of an older cluster
//!   version are those that release 0.2.0 writes.

use quorate_service::Millis;
use quorate_service::tables::{Basis, Damage, Rows, Table, View};
use serde::{Deserialize, Serialize};

use crate::Machine;
use crate::delta::SYSTEM_SERVICE;
use crate::versions::{VERSION_3, VERSION_7};

/// In the namespace of the system.
const UPTIME: Table<(), Millis> = Table::new("uptime");

const KEY_CLOCK: Table<(), KeyClock> = Table::new("key_clock");

/// Defines the key time. Stored by position: never change its fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyClock {
    /// For how long the uptime has stood still. It never falls.
    pub downtime: Millis,
    /// A quorum's wall clocks show at most this plus the key time, in milliseconds. With it, the next primary
    /// measures the outage before its term. `None` until a primary has compared the clocks.
    pub origin: Option<i64>,
}

impl KeyClock {
    pub(super) fn read(view: &View<'_>) -> Self {
        view.get(&KEY_CLOCK, &()).unwrap_or_default()
    }
}

/// The values of both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clocks {
    pub(super) time: Millis,
    pub(super) uptime: Millis,
}

impl Clocks {
    /// Reads the uptime of rows that are as of the logged `time`.
    pub(super) fn read(view: &View<'_>, time: Millis) -> Self {
        Self { time, uptime: view.get(&UPTIME, &()).unwrap_or(time) }
    }

    /// The uptime, unless it equals the time. Rows store only that.
    pub(super) fn distinct_uptime(self) -> Option<Millis> {
        (self.uptime != self.time).then_some(self.uptime)
    }
}

impl Machine {
    /// The logged time by which keys expire.
    pub fn key_time(&self) -> Millis {
        self.uptime() + self.key_clock.downtime
    }

    pub(super) fn basis(&self) -> Basis {
        Basis {
            cluster_version: self.versions.cluster,
            downtime: self.key_clock.downtime,
            restored_at: self.restored_at,
        }
    }

    pub(super) fn advance_key_clock(&mut self, rows: &mut dyn Rows, logged: KeyClock) -> Result<(), Damage> {
        let clock = KeyClock { downtime: logged.downtime.max(self.key_clock.downtime), ..logged };
        if clock == self.key_clock || self.versions.cluster < VERSION_7 {
            return Ok(());
        }
        self.key_clock = clock;
        self.change(rows, SYSTEM_SERVICE, |tables| tables.put(&KEY_CLOCK, &(), &clock))
    }

    /// Advances the clocks. Without an `uptime`, no uptime passes: the wall clock may have jumped.
    pub(super) fn advance_clocks(
        &mut self,
        rows: &mut dyn Rows,
        time: Millis,
        uptime: Option<Millis>,
    ) -> Result<(), Damage> {
        let before = self.clocks;
        let time = before.time.max(time);
        let has_uptime = self.versions.cluster >= VERSION_3;
        let uptime = if has_uptime { before.uptime.max(uptime.unwrap_or(0)) } else { time };
        debug_assert!(uptime >= before.uptime, "the uptime goes backwards");
        self.clocks = Clocks { time, uptime };
        let row = self.clocks.distinct_uptime();
        if row == before.distinct_uptime() {
            return Ok(());
        }
        self.change(rows, SYSTEM_SERVICE, |tables| match row {
            Some(uptime) => tables.put(&UPTIME, &(), &uptime),
            None => tables.remove(&UPTIME, &()),
        })
    }
}
