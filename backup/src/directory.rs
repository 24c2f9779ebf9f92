//! Objects as files in a directory. All functions block.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

/// Writes a file durably and atomically, unless it exists. Creates missing directories.
pub(crate) fn create(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let missing = dir.ancestors().take_while(|part| !part.exists()).count();
    fs::create_dir_all(dir)?;
    // A backup has all data. The umask or a default ACL may give it to a group, but never to everybody.
    let mut file =
        tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o660)).tempfile_in(dir)?;
    // `sudo quorate recover apply` creates epochs, which the server must read. Only root may change an owner.
    if file.as_file().metadata()?.uid() == 0 {
        let folder = fs::metadata(dir)?;
        let _ = fchown(file.as_file(), Some(folder.uid()), Some(folder.gid()));
    }
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    let written = file.into_temp_path();
    let path = dir.join(name);
    match fs::hard_link(&written, &path) {
        Ok(()) => written.close()?,
        Err(_) if path.try_exists()? => return Err(ErrorKind::AlreadyExists.into()),
        // FAT, SMB and many FUSE file systems have no hard links.
        Err(_) => match written.persist_noclobber(&path) {
            Ok(()) => {}
            Err(_) if path.try_exists()? => return Err(ErrorKind::AlreadyExists.into()),
            // This could replace a file that appears right now. Only epochs have several writers.
            Err(unsupported) => unsupported.path.persist(&path)?,
        },
    }
    dir.ancestors().take(missing + 1).try_for_each(sync_dir)
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    match File::open(dir)?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Reads a file of at most `limit` bytes.
pub(crate) fn read(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let found = fs::metadata(path)?;
    // Opening a pipe could block for ever.
    if !found.is_file() {
        return Err(io::Error::other(format!("{} is not a regular file", path.display())));
    }
    if found.len() > limit {
        return Err(ErrorKind::FileTooLarge.into());
    }
    let mut bytes = Vec::with_capacity(found.len() as usize);
    File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the names and the sizes of the `wanted` entries of `dir`. Follows symbolic links.
///
/// An entry that cannot be examined is listed, so that its reader gets the error. Without it, an older state
/// would pass for the newest one.
pub(crate) fn entries(dir: &Path, wanted: fn(&fs::Metadata) -> bool) -> io::Result<Vec<(String, u64)>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let bytes = match fs::metadata(entry.path()) {
            Ok(found) if wanted(&found) => found.len(),
            Err(error) if error.kind() != ErrorKind::NotFound => 0,
            _ => continue,
        };
        entries.extend(entry.file_name().into_string().map(|name| (name, bytes)));
    }
    Ok(entries)
}

/// Returns the nearest ancestor of `dir` that exists, as a canonical path, and its device.
pub(crate) fn existing_part(dir: &Path) -> io::Result<(PathBuf, u64)> {
    let part = dir.ancestors().find(|part| part.exists()).ok_or(ErrorKind::NotFound)?;
    Ok((part.canonicalize()?, part.metadata()?.dev()))
}

/// Returns the device and the inode of the nearest ancestor of `dir` that exists.
pub(crate) fn identity(dir: &Path) -> io::Result<(u64, u64)> {
    let found = dir.ancestors().find_map(|part| part.metadata().ok()).ok_or(ErrorKind::NotFound)?;
    Ok((found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_users_cannot_read_a_file() {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), "block", b"data").unwrap();
        assert_eq!(fs::metadata(dir.path().join("block")).unwrap().mode() & 0o007, 0);
    }
}
