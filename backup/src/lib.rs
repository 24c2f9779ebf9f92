//! Backups in a directory or in S3. This crate treats a snapshot file as opaque bytes.
//!
//! This crate is internal to Quorate, and its API can change in any release.
//!
//! ```text
//! DEST/NAME/000000.zst      the snapshot file, in compressed blocks
//! DEST/NAME/manifest.json   what the backup contains, and the checksums of its blocks
//! DEST/archive-CLUSTER/…    the log entries between the backups
//! DEST/lineage-CLUSTER/…    which cluster a successor has replaced
//! DEST/epochs-ROOT/N        which cluster owns the location
//! ```
//!
//! Invariants:
//! - No object is ever overwritten.
//! - The manifest is written last, after every block was read back and compared. So a backup with a
//!   manifest was complete and verified when it was written.
//! - The manifest is deleted first.
//!
//! ```no_run
//! use quorate_backup::{BackupError, Credentials, Location};
//!
//! async fn check_newest() -> Result<u64, BackupError> {
//!     let backup = Location::open("/var/backups/quorate", &Credentials::default())?.newest().await?;
//!     backup.fetch(tokio::io::sink()).await?;
//!     Ok(backup.manifest().revision)
//! }
//! ```

mod archive;
mod catalog;
mod directory;
mod epochs;
mod error;
mod format;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod line;
mod lineage;
mod listing;
mod location;
mod misplaced;
mod private_tmp;
mod probe;
mod s3;
mod s3_listings;
mod settings;
#[cfg(test)]
mod tests;
mod threads;
mod upload;

#[cfg(any(test, fuzzing))]
pub use self::archive::fuzz as fuzz_archive;
pub use self::archive::{Archive, Entries, PART_BYTES, Part};
pub use self::catalog::{Entry, Stored};
pub use self::epochs::Epochs;
pub use self::error::{BackupError, LineageError, StoreErrorKind};
pub use self::format::{Ancestry, FORMAT, Point, Position, Takeover, short_id};
pub use self::line::{Line, Span};
pub use self::lineage::{Lineage, Listing, Successor};
pub use self::listing::{Depth, ManifestCache};
pub use self::location::Location;
pub use self::settings::Credentials;
pub use self::upload::Upload;
