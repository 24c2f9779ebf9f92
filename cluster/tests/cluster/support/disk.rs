//! The disk of a server, and what tests do to its files.

use std::io::Write as _;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_service::codec;
use quorate_service::tables::row_hash;
use quorate_storage::fs::{FileSystem, Open, Os};
use quorate_storage::medium::Medium;
use quorate_storage::simulated::{Part, SimDisk};
use quorate_tls::Keyring;
use tempfile::TempDir;

/// The duration of a sync, as on a fast disk.
const SYNC: Duration = Duration::from_millis(1);

pub(crate) enum Disk {
    Simulated(SimDisk),
    Real(TempDir),
}

impl Disk {
    pub(super) fn simulated() -> Self {
        let disk = SimDisk::new(1);
        disk.set_sync_time(Part::Log, SYNC);
        disk.set_sync_time(Part::Tables, SYNC);
        Self::Simulated(disk)
    }

    pub(super) fn real() -> Self {
        Self::Real(temp_dir())
    }

    /// The faults of a simulated disk.
    pub(crate) fn sim(&self) -> &SimDisk {
        let Self::Simulated(disk) = self else { panic!("the disk is real") };
        disk
    }

    /// The server's directory.
    pub(super) fn dir(&self) -> PathBuf {
        match self {
            Self::Simulated(_) => PathBuf::from("/data"),
            Self::Real(dir) => dir.path().join("data"),
        }
    }

    /// The files, as the test sees them.
    pub(crate) fn fs(&self) -> Arc<dyn FileSystem> {
        match self {
            Self::Simulated(disk) => disk.fs(),
            Self::Real(_) => Arc::new(Os),
        }
    }

    /// The disk for one run of the server.
    pub(super) fn boot(&self) -> Medium {
        match self {
            Self::Simulated(disk) => disk.boot(),
            Self::Real(_) => Medium::default(),
        }
    }

    /// Keeps the remaining tasks of a killed server away from a simulated disk.
    pub(super) fn kill(&self) {
        if let Self::Simulated(disk) = self {
            disk.kill();
        }
    }

    /// Stalls the syncs of `part` until the result is dropped.
    pub(crate) fn hang(&self, part: Part) -> Hang {
        self.sim().set_hung(part, true);
        Hang(self.sim().clone(), part)
    }

    /// The paths in a subdirectory of the server's directory, sorted.
    pub(crate) fn list(&self, subdirectory: &str) -> Vec<PathBuf> {
        let dir = self.dir().join(subdirectory);
        let names = self.fs().names(&dir).into_iter().flatten();
        let mut paths: Vec<_> = names.map(|name| dir.join(name.unwrap())).collect();
        paths.sort();
        paths
    }

    /// Creates or replaces a file.
    pub(crate) fn write(&self, file: &Path, bytes: &[u8]) {
        self.fs().open(file, Open::REPLACE).unwrap().write_all(bytes).unwrap();
    }

    /// Copies the server's directory, for [`Self::restore_copy`].
    pub(crate) fn keep_copy(&self) {
        self.copy(&self.dir(), &self.dir().with_extension("copy"));
    }

    /// Replaces the directory of a stopped server with its copy.
    pub(crate) fn restore_copy(&self) {
        self.fs().remove_dir_all(&self.dir()).unwrap();
        self.fs().rename(&self.dir().with_extension("copy"), &self.dir()).unwrap();
    }

    fn copy(&self, from: &Path, to: &Path) {
        let fs = self.fs();
        if let Ok(target) = fs.read_link(from) {
            fs.symlink(&target, to).unwrap();
        } else if fs.metadata(from).unwrap().is_dir {
            fs.create_dir(to).unwrap();
            for name in fs.names(from).unwrap().map(Result::unwrap) {
                self.copy(&from.join(&name), &to.join(&name));
            }
        } else {
            self.write(to, &fs.read(from).unwrap());
        }
    }

    /// Stores `value` in the flushed row whose key contains `key`, and adapts the hash of the tables.
    pub(super) fn set_row(&self, key: &[u8], value: u64) {
        let store = Medium::new(self.fs()).open_store(&self.dir().join("state")).unwrap();
        let mut meta = store.meta().unwrap().unwrap();
        let mut rows = store.range(Bound::Unbounded, Bound::Unbounded).map(Result::unwrap);
        let of_key = |row: &[u8]| row.windows(key.len()).any(|part| part == key);
        let (row, old) = rows.find(|(row, _)| of_key(row)).expect("the row is flushed");
        drop(rows);
        let new = codec::encode(&value);
        meta.hash = meta.hash.wrapping_sub(row_hash(&row, &old)).wrapping_add(row_hash(&row, &new));
        store.flush(&mut [(row, Some(&new[..]))].into_iter(), &meta).unwrap();
        store.settle().unwrap();
    }

    /// The server's keys with a certificate for another node id; `None` if it has no keys.
    pub(super) fn keyring_as(&self, node_id: u64) -> Option<Keyring> {
        let secrets = self.fs().read(&self.dir().join(quorate_tls::FILE)).ok()?;
        let copy = temp_dir();
        let file = copy.path().join(quorate_tls::FILE);
        quorate_tls::write_private(&file, &secrets).unwrap();
        let open = || Keyring::open(copy.path()).unwrap().unwrap();
        open().under(open().subject().cluster, node_id).unwrap().store(copy.path()).unwrap();
        Some(open())
    }
}

/// Ends a stall when it is dropped.
pub(crate) struct Hang(SimDisk, Part);

impl Drop for Hang {
    fn drop(&mut self) {
        self.0.set_hung(self.1, false);
    }
}

fn temp_dir() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}
