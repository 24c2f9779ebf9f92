//! The limits that follow from the voters' memory. From cluster version 5, each log entry carries
//! them, so all replicas refuse the same commands, whatever memory they have.

use serde::{Deserialize, Serialize};

/// Maximum length of a value that the tables keep in memory. Longer ones are in a file.
pub const MAX_SHORT_VALUE: usize = 256;
/// What the tables need for a row besides its key and a short value, in bytes.
pub(crate) const ROW_OVERHEAD: usize = 100;
/// What a long value leaves in memory, in bytes.
const POINTER_BYTES: usize = 50;
/// A longer key counts twice. The allocator rounds it up, and a flush copies it. For shorter keys,
/// [`ROW_OVERHEAD`] leaves room for that.
const MAX_SHORT_KEY: usize = 512;

/// What the primary allows an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// The memory for the rows, events and replies of one entry, in bytes.
    pub entry_bytes: u64,
    /// Set while the rows fill the memory that they may take: that amount, in bytes.
    pub full_at: Option<u64>,
    /// Set while the data has grown well beyond a full disk or memory. Sessions then store few replies.
    pub limits_replies: bool,
    /// Set while the data has grown well beyond a full disk. Commands that pass that disk then add no rows.
    pub is_disk_overgrown: bool,
    /// Set while the rows [nearly fill](is_nearly_full) the memory that they may take.
    pub is_nearly_full: bool,
    /// The room in the memory that the rows may take. `None` before cluster version 7, and without a limit.
    pub room: Option<Room>,
}

/// A limit on the data, and what is left of it, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// From this size on, the cluster refuses growth.
    pub limit: u64,
    /// 0 if the data has reached the limit.
    pub free: u64,
}

impl Room {
    /// The room beside data that takes `used` bytes.
    pub fn new(limit: u64, used: u64) -> Self {
        Self { limit, free: limit.saturating_sub(used) }
    }
}

/// The part of the [`Room`] for the idempotency keys of one principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyShare {
    /// 0 in a cluster that is not secured.
    pub principal: u64,
    /// What its keys count, in bytes.
    pub used: u64,
    /// What they may count, in bytes. This shrinks as other data grows.
    pub limit: u64,
}

impl Bounds {
    /// The bounds of an entry that carries none.
    pub(crate) const NONE: Self = Self {
        entry_bytes: u64::MAX,
        full_at: None,
        limits_replies: false,
        is_disk_overgrown: false,
        is_nearly_full: false,
        room: None,
    };
}

/// Whether services should give up old history, so that the data does not reach its `limit`.
pub fn is_nearly_full(bytes: u64, limit: u64) -> bool {
    bytes >= limit - limit / 20
}

/// By how many bytes commands that pass a full memory may grow it. With long names, a TTL on each key
/// would double the data.
pub fn memory_reserve(limit: u64) -> u64 {
    limit / 4
}

/// The memory that a row takes once it is flushed, in bytes.
#[inline]
pub fn footprint(key: &[u8], value: Option<&[u8]>) -> u64 {
    let kept = |value: &[u8]| if value.len() <= MAX_SHORT_VALUE { value.len() } else { POINTER_BYTES };
    let key_bytes = if key.len() <= MAX_SHORT_KEY { key.len() } else { 2 * key.len() };
    value.map_or(0, |value| (key_bytes + kept(value) + ROW_OVERHEAD) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_key_counts_twice() {
        assert_eq!([500, 1_000].map(|bytes| footprint(&vec![0; bytes], Some(b""))), [600, 2_100]);
    }
}
