//! The row of a session.

use quorate_service::codec::SmallBytes;
use quorate_service::{Extended, Millis, Table, Tables};
use serde::{Deserialize, Serialize};

use crate::uptime::Clocks;

pub(super) const SESSIONS: Table<u64, Session> = Table::new("sessions");
/// The principal that opened a session, if any.
pub(super) const OWNERS: Table<u64, u64> = Table::new("owners");

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) name: Option<String>,
    pub(super) ttl_ms: Millis,
    /// The logged time of its last request, for people.
    pub(super) last_used: Millis,
    /// The uptime of its last request, from which its time to live counts. It is stored as the row's
    /// extension, unless it equals `last_used`.
    #[serde(skip)]
    pub(super) last_used_uptime: Millis,
    /// The uptime in the key of its row in the table `deadlines`.
    pub(super) deadline: Millis,
    pub(super) acked: u64,
    pub(super) max_sequence: u64,
    /// The number and the total size of its kept replies.
    pub(super) replies: u32,
    pub(super) reply_bytes: u64,
    /// The replies, if they are few and small. See [`super::replies`] for their encoding.
    pub(super) inline: SmallBytes<64>,
    /// The number of rows with the other replies, and how many of these rows contain several
    /// replies.
    pub(super) rows: u32,
    pub(super) blocks: u32,
}

impl Session {
    pub(super) fn read(tables: &impl Extended, id: u64) -> Option<Self> {
        let (session, uptime): (Self, Option<Millis>) = tables.get_extended(&SESSIONS, &id)?;
        Some(Self { last_used_uptime: uptime.unwrap_or(session.last_used), ..session })
    }

    pub(super) fn write(&self, tables: &mut Tables<'_>, id: u64) {
        let used = Clocks { time: self.last_used, uptime: self.last_used_uptime };
        tables.put_extended(&SESSIONS, &id, self, used.distinct_uptime().as_ref());
    }

    /// Records a request.
    pub(super) fn touch(&mut self, now: Clocks) {
        (self.last_used, self.last_used_uptime) = (now.time, now.uptime);
    }
}
