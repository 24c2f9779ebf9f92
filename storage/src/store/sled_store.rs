//! Implements [`Store`] with a sled tree.
//!
//! The rows and the [`FlushMeta`] are in one tree, because sled's atomic batches are per tree. It
//! is sled's default tree: sled reads the names of other trees while it opens, and deadlocks if
//! such a page is damaged. Large values are in a file beside the tree (`values.rs`).

use std::cell::Cell;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use quorate_service::codec;
use sled::Tree;

use super::values::{self, Pointer, ValueFile, ValueWriter};
use super::{Change, Db, FlushMeta, META_ROW, Row, Store, journal, writes};
use crate::files;
use crate::task::panic_text;

/// Size of the cache of a store, in bytes. sled's default is 512 MiB. It only limits the pages that
/// were not written since the store was opened: sled never evicts the others.
const CACHE_BYTES: usize = 64 << 20;

/// Rows in a sled tree. sled's handles are `Send` but not `Sync`, so each thread needs its own.
#[derive(Clone)]
pub struct SledStore {
    dir: PathBuf,
    pub(super) db: Db,
    large: Arc<Large>,
}

/// The large values of a store, shared by its handles.
struct Large {
    dir: PathBuf,
    /// A handle for the rare second lookup of a row. One for each scan would cost more.
    tree: Mutex<Tree>,
    /// Empty while the store keeps them in its pages.
    file: OnceLock<ValueFile>,
    /// Created by the first write, because that takes a scan. Reads never take this lock.
    writer: Mutex<Option<ValueWriter>>,
}

impl Large {
    fn writer(&self) -> io::Result<MutexGuard<'_, Option<ValueWriter>>> {
        self.writer.lock().map_err(|_| io::Error::other("an earlier write has failed"))
    }

    /// The value of the row `key`, for which sled has returned `stored`. `None` if a flush has
    /// removed the row since.
    fn resolve(&self, key: &[u8], stored: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some(pointer) = Pointer::decode(stored) else { return Ok(Some(stored.to_vec())) };
        let file = self.file.get().ok_or_else(|| damaged(format!("the file {} is missing", values::FILE)));
        // An iterator reads a whole page at once, so a flush may have released the space since.
        file.and_then(|file| file.read(pointer)).map(Some).or_else(|error| {
            let tree = self.tree.lock().unwrap_or_else(PoisonError::into_inner).clone();
            match try_to(&self.dir, &tree, "read", || tree.get(key))? {
                Some(now) if *now == *stored => {
                    Err(failed_to(&self.dir, "read", error.kind(), &error.to_string()))
                }
                Some(now) => self.resolve(key, &now),
                None => Ok(None),
            }
        })
    }
}

impl SledStore {
    /// Opens or creates the tree in `dir`.
    ///
    /// # Errors
    /// If the tree is damaged, or another process has it open.
    pub fn open(dir: &Path) -> io::Result<Self> {
        files::when_unlocked(|| Self::open_once(dir))
    }

    fn open_once(dir: &Path) -> io::Result<Self> {
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity_bytes(CACHE_BYTES)
            // Never flush automatically, because only our flushes decide what is durable. Not
            // `None`: sled would then flush whenever a handle or an iterator is dropped, so each
            // scan would wait for the disk.
            .flush_every_ms(Some(usize::MAX))
            .zstd_compression_level(1);
        journal::make_ready(dir)?;
        // sled panics on some kinds of damage instead of returning an error.
        let db: Db = catching(dir, "open", || config.open())?;
        let tree = Mutex::new(Tree::clone(&db));
        let large = Large { dir: dir.to_owned(), tree, file: OnceLock::new(), writer: Mutex::default() };
        let base = Self { dir: dir.to_owned(), db, large: Arc::new(large) };
        base.try_to("open", |_| {
            if let Some(file) = ValueFile::open(dir)? {
                base.large.file.get_or_init(|| file);
            }
            // sled does not sync the settings file of a new store. A power cut could leave the file
            // empty, and the store would not open again.
            files::sync_tree(dir)?;
            journal::record(dir)
        })?;
        Ok(base)
    }

    /// Whether `dir` contains a store.
    ///
    /// # Errors
    /// I/O errors.
    pub fn exists(dir: &Path) -> io::Result<bool> {
        journal::exists(dir)
    }

    fn try_to<R>(&self, what: &str, call: impl FnOnce(&Db) -> io::Result<R>) -> io::Result<R> {
        try_to(&self.dir, &self.db, what, || call(&self.db))
    }

    /// Writes `changes` without syncing them.
    fn write(&self, changes: &mut dyn Iterator<Item = Change<'_>>) -> io::Result<()> {
        self.try_to("write", |db| {
            let mut writer = self.large.writer()?;
            if let Some(file) = self.large.file.get().filter(|_| writer.is_none()) {
                *writer = Some(writes::begin(db, &self.dir, file)?);
            }
            writes::write(db, writer.as_mut(), changes)
        })
    }
}

impl Store for SledStore {
    fn handle(&self) -> Box<dyn Store> {
        Box::new(self.clone())
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    fn meta(&self) -> io::Result<Option<FlushMeta>> {
        let row = self.try_to("read", |db| db.get(META_ROW))?;
        row.map(|row| codec::decode(&row).map_err(|e| damaged(format!("the flush position is damaged: {e}"))))
            .transpose()
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let stored = self.try_to("read", |db| db.get(key))?;
        stored.map_or(Ok(None), |stored| self.large.resolve(key, &stored))
    }

    fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Box<dyn Iterator<Item = io::Result<Row>>> {
        let from = match from {
            Bound::Unbounded => Bound::Excluded(META_ROW),
            bounded => bounded,
        };
        // With an upper bound, sled would scan to the end of the tree to find that no more rows
        // match. So the iterator checks the bound itself.
        let large = Arc::clone(&self.large);
        let mut rows = Some(self.db.range::<&[u8], _>((from, Bound::Unbounded)));
        let to = to.map(<[u8]>::to_vec);
        let is_after = move |key: &[u8]| match &to {
            Bound::Included(last) => key > &last[..],
            Bound::Excluded(end) => key >= &end[..],
            Bound::Unbounded => false,
        };
        Box::new(std::iter::from_fn(move || {
            while let Some(open) = &mut rows {
                let row = match catching(&large.dir, "read", || open.next().transpose()) {
                    Ok(Some((key, stored))) if !is_after(&key) => {
                        large.resolve(&key, &stored).map(|value| Some((key.to_vec(), value?)))
                    }
                    Ok(_) => break,
                    Err(error) => {
                        // The iterator contains a handle: see `try_to`.
                        std::mem::forget(rows.take());
                        Err(error)
                    }
                };
                if let Some(row) = row.transpose() {
                    return Some(row.inspect_err(|_| rows = None));
                }
            }
            rows = None;
            None
        }))
    }

    fn flush(&self, changes: &mut dyn Iterator<Item = Change<'_>>, meta: &FlushMeta) -> io::Result<()> {
        // The changes and the position are one atomic batch: no page reaches the disk before the
        // sync, and sled writes everything that one sync covers at once.
        self.write(changes)?;
        self.try_to("write", |db| db.insert(META_ROW, codec::encode(meta)))?;
        self.sync()
    }

    fn fill(&self, rows: &[(&[u8], &[u8])]) -> io::Result<()> {
        self.write(&mut rows.iter().map(|(key, value)| (key.to_vec(), Some(*value))))
    }

    fn sync(&self) -> io::Result<()> {
        self.try_to("sync", |db| {
            let mut values = self.large.writer()?;
            values.as_mut().map_or(Ok(()), ValueWriter::sync)?;
            // sled reuses the space of replaced pages only after the handle that flushed is dropped
            // and two more flushes have run. Without them, the files would grow with each flush.
            db.clone().flush()?;
            db.flush()?;
            db.flush()?;
            journal::record(&self.dir)?;
            values.as_mut().map_or(Ok(()), ValueWriter::release)
        })
    }

    fn separates_values(&self) -> bool {
        self.large.file.get().is_some()
    }

    fn separate_values(&self) -> io::Result<()> {
        if !self.separates_values() {
            let file = self.try_to("write", |_| ValueFile::create(&self.dir))?;
            self.large.file.get_or_init(|| file);
        }
        Ok(())
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = ["durability_cookie", "metadata", "slabs"].map(|name| self.dir.join(name)).to_vec();
        for slab in std::fs::read_dir(self.dir.join("slabs"))? {
            files.push(slab?.path());
        }
        Ok(files)
    }

    fn missing(&self) -> io::Result<Option<PathBuf>> {
        let values = self.large.file.get().map_or(Ok(None), ValueFile::missing)?;
        Ok(journal::missing(&self.dir)?.or(values))
    }

    /// Lets sled merge its pages. An error loses no data.
    fn close(self: Box<Self>) {
        if let Err(error) = self.try_to("close", |db| db.flush().map(|_| ())) {
            tracing::warn!(%error, dir = %self.dir.display(), "tables not compacted on close");
        }
    }

    fn abandon(self: Box<Self>) {
        // Truncate the files, because deleted files use disk space for as long as sled has them
        // open.
        if let Err(e) = files::empty_tree(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), error = %e, "disk space not freed until the next \
                start");
        }
        // See `try_to`. The error may not have come from sled, so the database may not be leaked
        // yet.
        std::mem::forget(self);
    }
}

thread_local! {
    /// True while this thread runs a sled call whose panics become errors.
    static CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread becomes an error. The program's panic hook can then stay silent.
pub fn catches_panics() -> bool {
    CATCHING.try_with(Cell::get).unwrap_or(false)
}

/// Calls sled. After an error, the database must not be dropped: it would flush again, and abort
/// the process or wait forever for the failed flush. So its memory and open files are leaked.
fn try_to<R>(dir: &Path, tree: &Tree, what: &str, call: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
    catching(dir, what, call).inspect_err(|_| std::mem::forget(tree.clone()))
}

/// Runs a sled call on the store in `dir`, and converts a panic into an error.
fn catching<R>(dir: &Path, what: &str, call: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
    let before = CATCHING.replace(true);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(call));
    CATCHING.set(before);
    match result {
        Ok(result) => result.map_err(|e| failed_to(dir, what, e.kind(), &e.to_string())),
        Err(panic) => Err(failed_to(dir, what, io::ErrorKind::InvalidData, panic_text(&*panic))),
    }
}

/// Rewrites an error of sled: names the store, and removes the source location before the cause.
fn failed_to(dir: &Path, what: &str, kind: io::ErrorKind, text: &str) -> io::Error {
    let cause = text.rsplit(" -> ").next().unwrap_or(text);
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let remedy = match kind {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ". Free some space on its disk, then start the server again"
        }
        io::ErrorKind::PermissionDenied => ". Give the server's user read and write access to it",
        // The caller knows whether the disk failed or a file is damaged.
        _ => "",
    };
    io::Error::new(kind, format!("cannot {what} the tables in {}: {cause}{remedy}", dir.display()))
}

fn damaged(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::Unbounded;
    use std::process::Command;

    use super::writes::SLICE;
    use super::*;

    fn keys(base: &SledStore) -> Vec<Vec<u8>> {
        base.range(Unbounded, Unbounded).map(|row| row.unwrap().0.to_vec()).collect()
    }

    /// Scans run while the state is locked, so they must not wait for the disk.
    #[test]
    fn a_scan_does_not_flush() {
        let dir = tempfile::tempdir().unwrap();
        let [tables, copy] = ["tables", "copy"].map(|name| dir.path().join(name));
        let base = SledStore::open(&tables).unwrap();
        base.flush(&mut [(b"flushed".to_vec(), Some(&b"1"[..]))].into_iter(), &FlushMeta::default()).unwrap();
        base.fill(&[(b"filled", b"2")]).unwrap();
        assert_eq!(keys(&base), [b"filled".to_vec(), b"flushed".to_vec()]);
        drop(base.clone());
        // The files after a power cut.
        assert!(Command::new("cp").arg("-r").args([&tables, &copy]).status().unwrap().success());
        assert_eq!(keys(&SledStore::open(&copy).unwrap()), [b"flushed".to_vec()]);
    }

    /// Copies the files during a flush. The copy must be as of the flush before.
    #[test]
    fn a_flush_reaches_the_disk_as_a_whole() {
        let dir = tempfile::tempdir().unwrap();
        let tables = dir.path().join("tables");
        let base = SledStore::open(&tables).unwrap();
        let rows = 5 * SLICE as u64;
        let of = |revision| FlushMeta { revision, ..FlushMeta::default() };
        let flush = |value: &[u8], revision, at: &mut dyn FnMut(u64)| {
            let mut changes = (0..rows).inspect(|n| at(*n)).map(|n| (n.to_be_bytes().to_vec(), Some(value)));
            base.flush(&mut changes, &of(revision)).unwrap();
        };
        flush(b"old", 1, &mut |_| ());
        flush(b"new", 2, &mut |n| {
            if n % (SLICE as u64) != 1 {
                return;
            }
            let copy = dir.path().join(n.to_string());
            assert!(Command::new("cp").arg("-r").args([&tables, &copy]).status().unwrap().success());
            let copy = SledStore::open(&copy).unwrap();
            assert_eq!(copy.meta().unwrap(), Some(of(1)));
            let values: Vec<Vec<u8>> = copy.range(Unbounded, Unbounded).map(|row| row.unwrap().1).collect();
            assert_eq!(values, vec![b"old".to_vec(); rows as usize], "copied at row {n}");
        });
        assert_eq!(base.meta().unwrap(), Some(of(2)));
    }

    #[test]
    fn rewriting_pages_does_not_grow_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let base = SledStore::open(dir.path()).unwrap();
        let mut noise = 1u64;
        let mut byte = || {
            noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (noise >> 56) as u8
        };
        let values: Vec<Vec<u8>> = (0..32).map(|_| (0..64 << 10).map(|_| byte()).collect()).collect();
        let mut rows = values.iter().enumerate().map(|(n, value)| (vec![1, n as u8], Some(value.as_slice())));
        base.flush(&mut rows, &FlushMeta::default()).unwrap();
        let once = size(dir.path());
        assert!(once > 2 << 20, "{once}");
        for n in 0..30u8 {
            let mut row = [(vec![2, n], Some(&b"1"[..]))].into_iter();
            base.clone().flush(&mut row, &FlushMeta::default()).unwrap();
            assert!(size(dir.path()) < once * 7 / 2, "{once}, and {} after {n}", size(dir.path()));
        }
    }

    #[test]
    fn a_sled_error_names_the_store_and_no_source_file() {
        let error = SledStore::open(Path::new("/proc/none/state")).map(drop).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        let text = error.to_string();
        assert!(text.starts_with("cannot open the tables in /proc/none/state: No such file"), "{text}");
        let full = failed_to(
            Path::new("d"),
            "sync",
            io::ErrorKind::StorageFull,
            "sled:/x/heap.rs:7 -> full (os error 28)",
        );
        let text = full.to_string();
        assert!(
            text.starts_with("cannot sync the tables in /") && text.contains("/d: full (os error 28). Free"),
            "{text}"
        );
    }

    fn size(dir: &Path) -> u64 {
        let entries = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
        let sizes = entries.map(|entry| match entry.file_type().unwrap().is_dir() {
            true => size(&entry.path()),
            false => entry.metadata().unwrap().len(),
        });
        sizes.sum()
    }
}
