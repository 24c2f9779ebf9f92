//! The row of a session.

use quorate_service::Millis;
use quorate_service::codec::SmallBytes;
use quorate_service::tables::Table;
use serde::{Deserialize, Serialize};

pub(super) const SESSIONS: Table<u64, Session> = Table::new("sessions");
/// The principal that opened a session, if any.
pub(super) const OWNERS: Table<u64, u64> = Table::new("owners");

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) name: Option<String>,
    pub(super) ttl_ms: Millis,
    pub(super) last_used: Millis,
    /// The deadline in the key of its row in the table `deadlines`.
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
