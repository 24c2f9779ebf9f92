//! What a server says about itself: facts, of which some may be unknown.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Millis, NodeId};

/// A sync of the log that takes this long is stalled. On a disk that is only busy, it takes about a second.
pub const STALLED_SYNC: Duration = Duration::from_secs(2);
/// Work that has not advanced for this long hangs.
pub const HANG: Duration = Duration::from_secs(5);
/// For this long after a stalled sync, the disk does not count as working. It must outlast the pauses between
/// the syncs of a cluster whose disks are all slow.
pub(super) const PROBATION: Duration = Duration::from_secs(10);
/// Reads are slow if requests have waited this long for them, within [`HANG`].
pub(super) const SLOW_READS: Duration = Duration::from_millis(2_500);
/// A server that has finished no command or query for this long is blocked.
pub(super) const BLOCKED: Duration = Duration::from_millis(400);
/// Even deletes leave this many bytes free, or half of a smaller reserve. A failed write would stop the server.
pub const DISK_FLOOR: u64 = 8 << 20;
/// From this share of its limit on, a server's memory is tight, in percent.
const TIGHT_PERCENT: u64 = 80;

/// The facts about one server. The peers exchange this in a positional encoding, so its fields never change.
///
/// The default describes a healthy server about which nothing else is known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The running sync of the log.
    pub sync: Wait,
    /// Whether that one has stalled soon after another.
    pub sync_stalls_again: bool,
    /// The waits of requests for slow reads of the tables, within the last [`HANG`].
    pub reads: Wait,
    /// The command, query or hook that does not return.
    pub block: Wait,
    /// The flushes of the tables.
    pub flush: Flush,
    /// The age of the oldest commit that it knows of, and has not applied.
    pub apply_lag: Duration,
    /// On the primary: how long its entries have waited without any commit.
    pub commit_wait: Duration,
    /// On the primary: the time since a quorum has answered.
    pub quorum_silence: Duration,
    /// `None` if the file system does not say.
    pub disk: Option<Disk>,
    /// The memory that it may use, in bytes.
    pub memory_limit: Option<u64>,
    /// Keeps the position of the following fields. Always `None`.
    pub unused: Option<u64>,
    /// The memory that the kernel has given to it and cannot drop, in bytes.
    pub memory_used: Option<u64>,
    /// Its wall clock.
    pub wall_ms: Option<Millis>,
    /// Whether a snapshot has met damage in its tables.
    pub is_damaged: bool,
    /// Whether its state hash differs from the majority's.
    pub differs: bool,
    /// Whether it has yet to catch up after its start, or stops.
    pub is_out_of_service: bool,
    /// The other voters that answer it, and whether each [works](Self::works). `None` until it has asked them.
    pub reaches: Option<BTreeMap<NodeId, bool>>,
    /// The [name of the cause](super::Cause::name) for which it last stepped down, and the time since.
    pub gave_way: Option<(String, Duration)>,
}

/// How long something takes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// Zero if nothing waits now.
    pub time: Duration,
    /// The time since a wait was last too long. Without it, a disk whose syncs are all slow would seem to work
    /// at the beginning of each.
    pub since_long: Option<Duration>,
}

/// How the writes of the tables advance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flush {
    /// The revision of the last flush.
    pub revision: u64,
    /// The rows that wait for the next, in percent of the amount at which the server refuses writes.
    pub backlog_percent: u64,
    /// How long the running write of tables has taken.
    pub write_wait: Duration,
    /// How long the backlog has been full without the end of a flush.
    pub backlog_wait: Duration,
    /// How long the server's own snapshot or backup has made progress, until the flush after it has ended.
    pub own_snapshot: Duration,
}

/// The space on a server's disk, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// What the server can still use.
    pub free: u64,
    /// Below this, it accepts only deletes and the like.
    pub reserve: u64,
    /// Below this, it accepts nothing.
    pub floor: u64,
}

impl Wait {
    /// Whether a wait was too long within the last `span`.
    pub fn was_long(self, span: Duration) -> bool {
        self.since_long.is_some_and(|since| since < span)
    }
}

impl HealthReport {
    /// Whether its free space is known to be below its reserve.
    pub fn is_disk_low(&self) -> bool {
        self.disk.is_some_and(|disk| disk.free < disk.reserve)
    }

    /// Whether its disk has room, no write of the tables hangs, and no sync has stalled lately.
    pub fn disk_works(&self) -> bool {
        !self.is_disk_low() && !self.sync.was_long(PROBATION) && self.flush.write_wait < HANG
    }

    /// Whether a command, query or hook blocks it, or has a moment ago. A command that is slow on all servers
    /// ends a little earlier on one of them.
    pub fn is_blocked(&self) -> bool {
        self.block.was_long(BLOCKED)
    }

    /// Whether it could help to commit.
    pub fn works(&self) -> bool {
        self.disk_works() && !self.is_blocked()
    }

    /// Whether its disk works, and its tables are whole.
    pub fn is_sound(&self) -> bool {
        self.disk_works() && !self.is_damaged
    }

    /// Whether it is known to be near the memory at which the kernel kills it.
    pub fn is_memory_tight(&self) -> bool {
        self.memory_used
            .zip(self.memory_limit)
            .is_some_and(|(used, limit)| used >= limit / 100 * TIGHT_PERCENT)
    }

    /// Whether it answers reads without a long wait.
    pub(super) fn is_ready(&self) -> bool {
        !self.is_out_of_service && self.apply_lag < HANG
    }
}
