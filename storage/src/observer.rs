//! Lets a server measure what its log and its state machine do.

use std::time::Duration;

/// Learns how long each operation took. See [`DeltaLog::report_to`](crate::log::DeltaLog::report_to).
///
/// The methods run on the path of every entry, some of them with the log locked. They must be quick,
/// and must not call the log or the state.
pub trait Observer: Send + Sync {
    /// A sync of the log has ended.
    fn synced(&self, time: Duration);

    /// Entries that were appended together are known to be committed, `time` after that append.
    fn committed(&self, time: Duration);

    /// An entry with this many commands was applied.
    fn applied(&self, time: Duration, commands: usize);

    /// The entry with which a new primary begins its term was applied.
    fn elected(&self);

    /// A flush has ended.
    fn flushed(&self, time: Duration);
}
