//! How far the primary has copied the log to the archive.
//!
//! A new primary continues from this record, and every server keeps the entries after it. An object is
//! written before its record, so objects can overlap after a failover.

use quorate_service::tables::{Table, Tables};
use quorate_service::{Millis, Readable, Refusal};
use serde::{Deserialize, Serialize};

use crate::backups;

const END: Table<(), End> = Table::new("archive_end");

/// The last log entry that the archive needs no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// Its index in the log.
    pub index: u64,
    /// The revision after it.
    pub revision: u64,
    /// The primary's wall clock when the archive last had every change, or when it was turned on.
    pub time: Millis,
}

/// Moves the [`End`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advance {
    /// The index of the end that the sender knows. If there is another one, the command is refused.
    pub from: Option<u64>,
    /// The new end.
    pub to: End,
    /// Whether the archive lacks the entries up to there. A full backup is then due.
    pub skips: bool,
}

pub(crate) fn end(tables: &impl Readable) -> Option<End> {
    tables.get(&END, &())
}

pub(crate) fn advance(tables: &mut Tables<'_>, advance: Advance) -> Result<(), Refusal> {
    if end(tables).map(|end| end.index) != advance.from {
        return Err(Refusal::new("archive_moved", "the archive has another end by now"));
    }
    tables.put(&END, &(), &advance.to);
    if advance.skips {
        backups::make_due(tables);
    }
    Ok(())
}

/// Forgets the end, because the archive has another destination or none.
pub(crate) fn clear(tables: &mut Tables<'_>) {
    tables.remove(&END, &());
}
