//! Decides what a server accepts while disks are short of space.
//!
//! The reserve exists for the *remedies*: deletes, ticks, renewals and the like ([`passes_low_disk`]).
//! A job that cleans up may need a lock, so a primary also accepts [`MAX_CLAIMS`] new ones. Remedies
//! can also bring data: the results of jobs, or replies that a session keeps. Those could fill the disk
//! for good, so a primary limits them once the data has grown by a part of the reserve.
//!
//! The free space in this table is without the *headroom*: what a snapshot, and a flush or an install, may take.
//! Only the floor ignores it, so that a disk that others have filled still takes deletes.
//!
//! | free space | a primary accepts | a follower accepts |
//! |---|---|---|
//! | below the reserve, on the primary or on too many voters | remedies | everything |
//! | below half of the reserve | remedies | remedies and a little more; everything if the quorum needs it |
//! | below the [floor](DISK_FLOOR) | nothing | nothing |

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_machine::delta::{Command, EntryReader};
use quorate_machine::envelope::{self, Part};
use quorate_machine::{LOCKS_SERVICE, passes_low_disk};
use quorate_policy::health::{DISK_FLOOR, Disk};
use quorate_storage::data_size::DataSize;
use quorate_storage::fs::UNKNOWN_SPACE;
use quorate_storage::state_machine::State;

use super::quota::brings_data;
use crate::error::{Code, NodeError};

/// Below half of the reserve, a follower gives this fraction of its free space to other commands than
/// remedies. Entries arrive in order, so a single write would otherwise keep all later deletes away.
const ALLOWANCE_FRACTION: u64 = 16;
/// The new claims and leases that a primary accepts during one shortage.
const MAX_CLAIMS: u64 = 10_000;
/// During one shortage, the data may grow by this fraction of the reserve.
const GROWTH_FRACTION: u64 = 8;

/// The free disk space here, and whether it is low on the other voters.
pub(crate) struct DiskSpace {
    /// This server's name. Its errors also reach the clients of its followers.
    name: String,
    state: State,
    /// Minimum free space in bytes, besides the headroom. With 0, nothing is reserved.
    reserve: u64,
    /// The headroom at the last check, in bytes.
    headroom: AtomicU64,
    /// Free space at the last check, in bytes.
    free: AtomicU64,
    /// Whether the log holds entries for the receiver of a snapshot.
    lends_to_log: AtomicBool,
    /// What that log had borrowed of the reserve at the last check, in bytes.
    lent: AtomicU64,
    /// While the disk is nearly full: the part of `free` that accepted entries will still take.
    promised: AtomicU64,
    /// The bytes of entries that have used the allowance.
    allowance_used: AtomicU64,
    /// How many of [`MAX_CLAIMS`] are used.
    claims: AtomicU64,
    /// The size of the data at the beginning of this shortage, in bytes; `u64::MAX` without one.
    first_data: AtomicU64,
    /// Whether no quorum can commit without a server whose disk is low.
    quorum_is_low: AtomicBool,
    /// Whether the primary cannot commit. Its quorum may be waiting for a snapshot.
    is_stalled: AtomicBool,
}

impl DiskSpace {
    pub(crate) fn new(name: String, state: State, reserve: u64) -> Self {
        let (promised, allowance_used, claims, quorum_is_low, is_stalled) = Default::default();
        let space = Self {
            name,
            state,
            reserve,
            headroom: AtomicU64::new(0),
            free: AtomicU64::new(UNKNOWN_SPACE),
            lends_to_log: AtomicBool::new(false),
            lent: AtomicU64::new(0),
            promised,
            allowance_used,
            claims,
            first_data: AtomicU64::new(u64::MAX),
            quorum_is_low,
            is_stalled,
        };
        space.measure();
        space
    }

    /// Checks the free space, and logs when it falls below the reserve or recovers.
    pub(crate) fn measure(&self) {
        let dir = self.state.dir();
        let reserve = self.reserve;
        let free = match self.state.fs().free_bytes(dir) {
            Ok(free) => free,
            Err(error) => {
                tracing::warn!(%error, dir = %dir.display(), "cannot read the free disk space");
                return;
            }
        };
        let was_low = self.is_low();
        self.headroom.store(self.measure_headroom(free), Ordering::Relaxed);
        let lent = self.measure_loan(free);
        self.lent.store(lent, Ordering::Relaxed);
        self.free.store(free, Ordering::Relaxed);
        match (was_low, self.is_low()) {
            (false, true) => {
                tracing::warn!(free, reserve = self.reserve(), "disk almost full, rejecting writes")
            }
            (true, false) => tracing::info!(free, "disk space recovered, accepting writes"),
            _ => {}
        }
        if self.is_nearly_full() {
            // If the state cannot be read, the server stops anyway.
            self.promised.store(self.state.dirty_bytes().unwrap_or(0) as u64, Ordering::Relaxed);
        } else {
            self.allowance_used.store(0, Ordering::Relaxed);
        }
        if !self.is_short() {
            self.claims.store(0, Ordering::Relaxed);
            self.first_data.store(u64::MAX, Ordering::Relaxed);
        }
        // A snapshot must not cause a shortage, but it can end one: a follower may need it to get deletes.
        // It can also end an outage, which is worse than a shortage.
        let is_remedy = self.is_low() || self.is_stalled.load(Ordering::Relaxed) && free / 2 < self.reserve();
        let kept =
            if is_remedy { self.floor().max(free.min(reserve) / 2) } else { reserve - lent.min(reserve / 2) };
        self.state.keep_free(kept);
    }

    /// Sets whether the log may borrow from the reserve. Writes then continue while a purge would restore it.
    pub(crate) fn lend_to_log(&self, lends: bool) {
        self.lends_to_log.store(lends, Ordering::Relaxed);
    }

    /// Returns what the log has borrowed, which is at most half of the reserve. With plenty of `free` space, it
    /// borrows nothing.
    fn measure_loan(&self, free: u64) -> u64 {
        let reserve = self.full_reserve();
        if !self.lends_to_log.load(Ordering::Relaxed) || free / 2 >= reserve {
            return 0;
        }
        self.state.log().disk_bytes().min(reserve / 2)
    }

    /// Returns the headroom. With plenty of `free` space, an upper bound is enough, which reads no directory.
    fn measure_headroom(&self, free: u64) -> u64 {
        if self.reserve == 0 {
            return 0;
        }
        // If the state cannot be read, the server stops anyway.
        let Ok(peak) = self.state.peak() else { return 0 };
        if free / 2 >= self.reserve.saturating_add(peak.total()) {
            return peak.total();
        }
        // Even in a shortage, a build may borrow half of the half that a snapshot leaves free.
        let borrowed = self.reserve / 4;
        // An install may have just replaced the tables.
        self.state.missing_for(peak, borrowed).unwrap_or_else(|_| self.headroom.load(Ordering::Relaxed))
    }

    /// Free space at the last check, in bytes.
    pub(crate) fn free(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// `None` if the file system does not report its free space.
    pub(crate) fn known(&self) -> Option<Disk> {
        let disk = Disk { free: self.free(), reserve: self.reserve(), floor: self.floor() };
        (disk.free != UNKNOWN_SPACE).then_some(disk)
    }

    /// The free space at which writes stop, in bytes.
    pub(crate) fn reserve(&self) -> u64 {
        self.full_reserve().saturating_sub(self.lent.load(Ordering::Relaxed))
    }

    /// The reserve and the headroom, in bytes, including what the log has borrowed.
    pub(crate) fn full_reserve(&self) -> u64 {
        self.reserve.saturating_add(self.headroom.load(Ordering::Relaxed))
    }

    fn floor(&self) -> u64 {
        DISK_FLOOR.min(self.reserve / 2)
    }

    /// Whether the free space is below the reserve.
    pub(crate) fn is_low(&self) -> bool {
        self.free() < self.reserve()
    }

    /// Whether the free space is below half of the reserve.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.free() < self.reserve() - self.reserve.div_ceil(2)
    }

    /// Whether there is no room even for remedies.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.free() < self.floor()
    }

    /// Records whether no quorum can commit without a server whose disk is low.
    pub(crate) fn note_quorum(&self, quorum_is_low: bool) {
        if !self.quorum_is_low.swap(quorum_is_low, Ordering::Relaxed) && quorum_is_low && !self.is_low() {
            tracing::warn!("disks of other voters almost full, rejecting writes");
        }
    }

    /// Records whether the primary cannot commit. Snapshots may then use a part of the reserve.
    pub(crate) fn note_stall(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Whether this server, as the primary, accepts only remedies.
    pub(crate) fn is_short(&self) -> bool {
        self.is_low() || self.quorum_is_low.load(Ordering::Relaxed)
    }

    /// Whether all commands are remedies. This decodes them, so ask only in a shortage.
    pub(crate) fn are_remedies<'a>(&self, commands: impl IntoIterator<Item = &'a Command>) -> bool {
        let takes_claims = self.claims.load(Ordering::Relaxed) < MAX_CLAIMS;
        // If the state cannot be read, the server stops anyway.
        let takes_data = || !self.state.read_sized(|_, size| self.is_overgrown(size)).unwrap_or(true);
        let is_remedy = |part: Part<'_>| {
            takes_claims && part.service == LOCKS_SERVICE
                || self.always_passes(part) && (!brings_data(self.state.registry(), part) || takes_data())
        };
        commands.into_iter().all(|command| envelope::all_parts(&command.service, &command.body, is_remedy))
    }

    /// Counts the new claims and leases among the commands that the primary has accepted.
    pub(crate) fn count_claims<'a>(&self, commands: impl IntoIterator<Item = &'a Command>) {
        if self.is_short() {
            let claims = commands.into_iter().filter(|command| !self.always_passes(Part::from(*command)));
            let claims: usize = claims.map(envelope::count_parts).sum();
            self.claims.fetch_add(claims as u64, Ordering::Relaxed);
        }
    }

    /// Whether the data, which now has this `size`, has grown too much during the shortage.
    pub(crate) fn is_overgrown(&self, size: DataSize) -> bool {
        if !self.is_short() {
            return false;
        }
        let bytes = size.snapshot_bytes();
        // Only the first call of a shortage sets it.
        let _ = self.first_data.compare_exchange(u64::MAX, bytes, Ordering::Relaxed, Ordering::Relaxed);
        bytes.saturating_sub(self.first_data.load(Ordering::Relaxed)) > self.reserve / GROWTH_FRACTION
    }

    fn always_passes(&self, part: Part<'_>) -> bool {
        passes_low_disk(self.state.registry(), part.service, part.body)
    }

    /// Whether a follower that [is nearly full](Self::is_nearly_full) accepts these new entries.
    /// It waits neither for the disk nor for the state, because it may run on the standby thread.
    pub(crate) fn takes_entries(&self, entries: &[&[u8]]) -> bool {
        // An entry takes room in the log, and again in the tables.
        let needed: u64 = entries.iter().map(|entry| 2 * entry.len() as u64).sum();
        // With a low quorum the primary logs only remedies, but earlier entries come before them.
        let takes = self.free() >= self.floor() + self.promised.load(Ordering::Relaxed) + needed
            && (self.quorum_is_low.load(Ordering::Relaxed) || self.use_allowance(entries));
        if takes {
            self.promised.fetch_add(needed, Ordering::Relaxed);
        }
        takes
    }

    /// Charges the entries that are no remedies to the allowance. Returns false if they exceed it.
    fn use_allowance(&self, entries: &[&[u8]]) -> bool {
        let others = entries.iter().filter(|entry| !self.has_only_remedies(entry));
        let more: u64 = others.map(|entry| entry.len() as u64).sum();
        let take = |used| Some(used + more).filter(|sum| *sum <= self.free() / ALLOWANCE_FRACTION);
        more == 0 || self.allowance_used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    fn has_only_remedies(&self, entry: &[u8]) -> bool {
        let registry = self.state.registry();
        EntryReader::new(entry).is_ok_and(|mut deltas| {
            deltas.all(|delta| delta.is_ok_and(|delta| passes_low_disk(registry, delta.service, delta.body)))
        })
    }

    /// The error for what this server does not accept.
    pub(crate) fn error(&self) -> NodeError {
        let name = &self.name;
        let free = self.free() >> 20;
        let reserve = self.reserve() >> 20;
        let cause = if self.is_low() {
            format!(
                "the disk of {name} has {free} MiB free, less than its reserve of {reserve} MiB, which \
                     grows with the data"
            )
        } else {
            "too many voters have less free disk space than their reserve".to_owned()
        };
        let remedy = if self.is_exhausted() { "Free" } else { "Delete data or free" };
        let text = format!(
            "{cause}, so writes are rejected. {remedy} some space, and they resume. `quorate cluster status` \
             shows which disks are full"
        );
        NodeError::not_applied(Code::DiskFull, text).retry_after(1000)
    }
}
