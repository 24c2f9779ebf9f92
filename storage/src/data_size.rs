//! The size of a replica's rows. Each replica counts its own, so the count is no part of the state.

use quorate_machine::bounds::{MAX_SHORT_VALUE, footprint};

/// What a row takes in a snapshot or a page besides its key and its value, in bytes.
const LENGTH_BYTES: usize = 8;

/// The size of some rows, or the difference between two such sizes. Differences wrap around.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DataSize {
    /// The bytes of the keys and the short values, which are in sled's pages.
    pub paged: u64,
    /// The bytes of the other values.
    pub large: u64,
    /// The memory that the rows take when they are flushed, in bytes.
    pub memory: u64,
}

impl DataSize {
    /// The size of one row, which is 0 if it is absent.
    #[inline]
    pub(crate) fn of(key: &[u8], value: Option<&[u8]>) -> Self {
        let Some(length) = value.map(<[u8]>::len) else { return Self::default() };
        let large = if length > MAX_SHORT_VALUE { length } else { 0 };
        let paged = key.len() + LENGTH_BYTES + length - large;
        Self { paged: paged as u64, large: large as u64, memory: footprint(key, value) }
    }

    #[inline]
    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::wrapping_add)
    }

    #[inline]
    pub(crate) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::wrapping_sub)
    }

    #[inline]
    fn combine(self, other: Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            paged: operation(self.paged, other.paged),
            large: operation(self.large, other.large),
            memory: operation(self.memory, other.memory),
        }
    }

    /// About the size of a snapshot file with these rows.
    pub fn snapshot_bytes(self) -> u64 {
        self.paged + self.large
    }
}
