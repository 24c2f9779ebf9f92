//! Keeps a server's keys on the file system of its directory.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use quorate_storage::fence::AUTHORITY;
use quorate_storage::files;
use quorate_storage::fs::{FileSystem, Open};
use quorate_tls::{KeyError, KeyFiles, Keyring};

/// The files of keys on a real or simulated file system.
pub struct KeysOn(pub Arc<dyn FileSystem>);

impl KeyFiles for KeysOn {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.read(path)
    }

    fn read_text(&self, path: &Path) -> io::Result<String> {
        self.0.read_text(path)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dirs(dir, 0o700)
    }

    fn write(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let temp = path.with_extension("tmp");
        let mut file = self.0.open(&temp, Open::REPLACE.private())?;
        file.write_all(content)?;
        file.sync_all()?;
        self.0.rename(&temp, path)?;
        files::sync_parent(&*self.0, path)
    }
}

/// Writes the certificate of the cluster's authority to `ca.pem` in the data directory. Callers need
/// a copy of that file.
///
/// # Errors
/// When the file cannot be written.
pub fn write_authority(keyring: &Keyring) -> Result<(), KeyError> {
    let path = keyring.path().with_file_name(AUTHORITY);
    let pem = keyring.authority_pem();
    match keyring.files().read(&path) {
        Ok(current) if current == pem.as_bytes() => Ok(()),
        _ => keyring.files().write_private(&path, pem.as_bytes()),
    }
}
