//! What a server needs to count the keys of each database. The counts are in its memory, not in rows,
//! because older builds have written counters and registers without counting them.

use std::collections::BTreeMap;

use quorate_redis::Database;

use super::other::OWNER;
use super::source::{COUNTERS, OTHERS, REGISTERS, Source};

/// A counter comes first, because it hides a register with the same name.
const SOURCES: [Source; 3] = [COUNTERS, REGISTERS, OTHERS];

/// The prefixes of the rows of all tables that contain keys.
pub fn key_tables() -> [Vec<u8>; 3] {
    SOURCES.map(|source| source.table.prefix(OWNER))
}

/// The class in which a row counts: one for each database, with and without expiry. `table` is an index
/// into [`key_tables`].
pub fn key_class(table: usize, name: &[u8], record: &[u8]) -> usize {
    let database = if table == SOURCES.len() - 1 { name.first().copied().unwrap_or(0) } else { 0 };
    // The next read of a damaged row reports it.
    let expires = (SOURCES[table].end_of)(record).is_ok_and(|end| end.is_some());
    class(database, expires)
}

fn class(database: Database, expires: bool) -> usize {
    2 * usize::from(database) + usize::from(expires)
}

/// The size of a database. It includes expired keys until a tick has removed them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Size {
    /// The number of keys.
    pub keys: u64,
    /// How many of them have a TTL or a lease.
    pub expires: u64,
}

impl Size {
    /// Reads it from the numbers of keys by their [`key_class`].
    pub fn of(counts: &BTreeMap<usize, u64>, database: Database) -> Self {
        let count = |expires| counts.get(&class(database, expires)).copied().unwrap_or(0);
        Self { keys: count(false) + count(true), expires: count(true) }
    }
}
