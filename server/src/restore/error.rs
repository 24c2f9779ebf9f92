//! The errors of a restore.

use std::io;

use quorate_backup::{BackupError, Point};
use quorate_service::codec::CodecError;
use quorate_service::tables::Damage;

use super::moment::show;

/// Why a state cannot be rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The location cannot be read, or its objects are damaged or contradict each other.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// No backup and no part of the archive leads to the moment.
    #[error("{cause}. The nearest possible moments: {}", Vec::from_iter(.nearest.iter().flatten().map(show)).join(" and "))]
    Unreachable {
        /// What is missing.
        cause: String,
        /// The moments before and after it that can be restored.
        nearest: [Option<Point>; 2],
    },
    /// A time would select an older state than the clocks showed then.
    #[error(
        "the logged time was {ahead_secs} s ahead of the clocks then, so the state at that time would lack earlier writes. Find the revision with `quorate backup log`, and give that to --at"
    )]
    WrongTime {
        /// How far the logged time was ahead.
        ahead_secs: u64,
    },
    /// The state has this service.
    #[error(
        "this program lacks the service {0}. Restore the backup with the program that the servers run, or with one from `quorate::cli::run_with` and the same services"
    )]
    LacksService(String),
    /// The snapshot file of this backup is damaged.
    #[error("cannot use {0}: {1}")]
    Snapshot(String, io::Error),
    /// The tables of this backup cannot be built.
    #[error("cannot rebuild the tables of {0} in TMPDIR: {1}")]
    Tables(String, io::Error),
    /// An entry cannot be applied.
    #[error("cannot replay the archive in TMPDIR: {0}")]
    Replay(io::Error),
    /// An entry does not decode.
    #[error(transparent)]
    Entry(#[from] CodecError),
    /// A row cannot be read.
    #[error(transparent)]
    Row(#[from] Damage),
    /// A temporary file cannot be written.
    #[error("cannot use the temporary directory: {0}. Set TMPDIR to a directory with enough room")]
    Scratch(io::Error),
}

impl RestoreError {
    /// Whether another backup may serve instead.
    pub(super) fn is_damaged_backup(&self) -> bool {
        matches!(self, Self::Backup(BackupError::Damaged { .. }) | Self::Snapshot(..))
    }
}
