//! The file in a server's data directory that records that an operator holds the server down.

use std::io;
use std::path::Path;

use quorate_storage::fence::HELD;
use quorate_storage::fs::{FileSystem, Open};

/// Returns whether an operator holds the server down.
pub(super) fn read(fs: &dyn FileSystem, dir: &Path) -> bool {
    fs.exists(&dir.join(HELD)).unwrap_or(false)
}

/// Records durably whether an operator holds the server down. Succeeds without a directory if there
/// is nothing to record.
pub(super) fn write(fs: &dyn FileSystem, dir: &Path, held: bool) -> io::Result<()> {
    let file = dir.join(HELD);
    if held {
        fs.open(&file, Open::REPLACE)?.sync_all()?;
    } else {
        match fs.remove_file(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            removed => removed?,
        }
    }
    fs.open(dir, Open::READ)?.sync_all()
}
