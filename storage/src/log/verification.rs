//! Verifies the checksums of entries on disk while the server runs.

use std::io;

use super::DeltaLog;
use crate::files::{is_damage, is_unreadable};

/// The approximate number of bytes that one call reads.
const STEP_BYTES: usize = 64 << 10;

/// The result of [`DeltaLog::verify`].
#[derive(Debug)]
pub struct Verified {
    /// The index of the last entry that the call covers.
    pub last: u64,
    /// Set if one of the covered entries is damaged, or in a bad sector.
    pub damage: Option<io::Error>,
}

impl DeltaLog {
    /// Reads the first of the entries `from..to` from their files, also if they are cached. They must be
    /// synced. Returns `None` if the log has none of them.
    ///
    /// # Errors
    /// I/O errors that say nothing about the files' contents.
    pub async fn verify(&self, from: u64, to: u64) -> io::Result<Option<Verified>> {
        let Some((on_disk, last)) = self.inner.lock().log.stored(from, to, STEP_BYTES) else {
            return Ok(None);
        };
        let log = self.clone();
        let verifying = on_disk.blocking().run(move || match on_disk.read_uncached() {
            Ok(_) => Ok(None),
            // A purge has overtaken the read.
            Err(_) if !on_disk.is_in(&log.inner.lock().log) => Ok(None),
            Err(error) if is_damage(&error) || is_unreadable(&error) => Ok(Some(error)),
            Err(error) => Err(error),
        });
        Ok(Some(Verified { last, damage: verifying.await?? }))
    }
}
