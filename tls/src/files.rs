//! The files in which keys are kept: real ones, or those of a simulation.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::KeyError;

/// Reads and writes the files of keys. All errors are those of the system.
pub trait KeyFiles: Send + Sync {
    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Reads a small text file, as [`quorate_text::read`] does.
    fn read_text(&self, path: &Path) -> io::Result<String>;

    /// Creates a directory that only the user of this process can enter, unless it exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Replaces a file atomically and durably. Only the user of this process can read it.
    fn write(&self, path: &Path, content: &[u8]) -> io::Result<()>;

    /// [`Self::write`], with the path in the error.
    fn write_private(&self, path: &Path, content: &[u8]) -> Result<(), KeyError> {
        self.write(path, content).map_err(|error| KeyError::Io { path: path.to_owned(), error })
    }
}

/// The files of the operating system.
pub(crate) struct RealFiles;

impl KeyFiles for RealFiles {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        std::fs::read(path)
    }

    fn read_text(&self, path: &Path) -> io::Result<String> {
        quorate_text::read(path, quorate_text::FILE_LIMIT)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)
    }

    fn write(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let temp = path.with_extension("tmp");
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&temp)?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(&temp, path)?;
        path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    }
}

/// Has no file, and forgets what is written.
pub(crate) struct NoFiles;

impl KeyFiles for NoFiles {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn read_text(&self, _: &Path) -> io::Result<String> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

/// Replaces the file `path` atomically and durably. Only the user of this process can read it.
///
/// # Errors
/// When it cannot be written.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), KeyError> {
    RealFiles.write_private(path, content)
}
