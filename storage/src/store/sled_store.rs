//! Implements [`Store`] with a sled tree.
//!
//! The rows and the [`FlushMeta`] are in one tree, because sled's atomic batches are per tree. It
//! is sled's default tree: sled reads the names of other trees while it opens, and deadlocks if
//! such a page is damaged. Large values are in a file beside the tree (`values.rs`).
//!
//! The handles here only read. All changes go through the one [`Writer`].

use std::cell::Cell;
use std::error::Error as _;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, OnceLock};

use parking_lot::Mutex;
use quorate_service::codec;
use sled::{InlineArray, Tree};

use super::reads::Reads;
use super::values::{self, Pointer, ValueFile};
use super::writer::Writer;
use super::{COMPRESSION_LEVEL, Change, Db, FlushMeta, LazyRow, META_ROW, Store, journal, slabs};
use crate::files;
use crate::ram::{Ram, WARN_PERCENT};
use crate::task::panic_text;

/// The size of the cache, in bytes, if the memory of the machine is unknown.
const FALLBACK_CACHE_BYTES: usize = 64 << 20;

/// The size of sled's cache. sled never evicts a page that it has written, and each miss decodes a whole
/// page. So the pages that were only read stay too, as far as the memory allows.
fn cache_bytes() -> usize {
    let share = Ram::read().and_then(|ram| usize::try_from(ram.limit / 100 * WARN_PERCENT).ok());
    share.unwrap_or(FALLBACK_CACHE_BYTES)
}

/// The maximum size of the thread pool with which sled reads and writes its files.
const POOL_THREADS: usize = 4;

/// Starts rayon's global pool, unless the program has done that. sled would start it with a thread for
/// each core, and panic if it cannot, which looks like damage.
fn start_thread_pool() -> io::Result<()> {
    // rayon tries only once in a process.
    static FAILURE: LazyLock<Option<String>> = LazyLock::new(|| {
        let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().min(POOL_THREADS));
        let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).thread_name(|_| "tables".to_owned());
        // The error for a pool that exists has no source.
        pool.build_global().err()?.source().map(ToString::to_string)
    });
    FAILURE.as_ref().map_or(Ok(()), |cause| Err(files::no_thread(cause)))
}

/// Rows in a sled tree. sled's handles are `Send` but not `Sync`, so each thread needs its own.
#[derive(Clone)]
pub struct SledStore {
    pub(super) tree: Tree,
    shared: Arc<Shared>,
}

struct Shared {
    dir: PathBuf,
    /// Empty while the store keeps large values in its pages.
    values: Arc<OnceLock<ValueFile>>,
    /// The writer, or the error that consumed it. Reads never take this lock.
    writer: Mutex<io::Result<Writer>>,
    reads: Reads,
}

impl Shared {
    fn read<R>(&self, call: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
        self.reads.run(|| catching(&self.dir, "read", call))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Ok(writer) = take(self.writer.get_mut())
            && let Err(error) = catching(&self.dir, "close", || writer.close())
        {
            tracing::warn!(%error, "tables not closed; they keep their last flush");
        }
    }
}

fn take(slot: &mut io::Result<Writer>) -> io::Result<Writer> {
    std::mem::replace(slot, Err(io::Error::other("the tables are closed")))
}

impl SledStore {
    /// Opens or creates the tree in `dir`.
    ///
    /// # Errors
    /// If the tree is damaged, or another process has it open.
    pub fn open(dir: &Path) -> io::Result<Self> {
        start_thread_pool()?;
        files::when_unlocked(|| Self::open_once(dir))
    }

    fn open_once(dir: &Path) -> io::Result<Self> {
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity_bytes(cache_bytes())
            // Never flush automatically, because only our flushes decide what is durable. Not
            // `None`: sled would then flush whenever a handle or an iterator is dropped, so each
            // scan would wait for the disk.
            .flush_every_ms(Some(usize::MAX))
            .zstd_compression_level(COMPRESSION_LEVEL);
        journal::make_ready(dir, || slabs::trim_closed(dir))?;
        // sled panics on some kinds of damage instead of returning an error.
        let db: Db = catching(dir, "open", || config.open())?;
        let tree = Tree::clone(&db);
        let values = Arc::default();
        let writer = catching(dir, "open", || Writer::open(dir, db, Arc::clone(&values)))?;
        let shared =
            Shared { dir: dir.to_owned(), values, writer: Mutex::new(Ok(writer)), reads: Reads::default() };
        Ok(Self { tree, shared: Arc::new(shared) })
    }

    /// Whether `dir` contains a store.
    ///
    /// # Errors
    /// I/O errors.
    pub fn exists(dir: &Path) -> io::Result<bool> {
        journal::exists(dir)
    }

    /// The row `key` as sled has it: a value, or a [`Pointer`].
    pub(super) fn stored(&self, key: &[u8]) -> io::Result<Option<InlineArray>> {
        self.shared.read(|| self.tree.get(key))
    }

    /// Calls `visit` with the key of each row, and its value or [`Pointer`].
    pub(super) fn for_each_stored(&self, mut visit: impl FnMut(&[u8], &[u8])) -> io::Result<()> {
        let mut rows = self.tree.range::<&[u8], _>((Bound::Excluded(META_ROW), Bound::Unbounded));
        while let Some((key, stored)) = self.shared.read(|| rows.next().transpose())? {
            visit(&key, &stored);
        }
        Ok(())
    }

    /// Lends the writer to `work`. If that fails, all later calls return the same error.
    fn write(&self, what: &str, work: impl FnOnce(Writer) -> io::Result<Writer>) -> io::Result<()> {
        let mut slot = self.shared.writer.lock();
        *slot = take(&mut slot).and_then(|writer| catching(self.dir(), what, || work(writer)));
        slot.as_ref().map(|_| ()).map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }
}

impl Store for SledStore {
    fn handle(&self) -> Box<dyn Store> {
        Box::new(self.clone())
    }

    fn dir(&self) -> &Path {
        &self.shared.dir
    }

    fn meta(&self) -> io::Result<Option<FlushMeta>> {
        let row = self.stored(META_ROW)?;
        row.map(|row| codec::decode(&row).map_err(|e| damaged(format!("the flush position is damaged: {e}"))))
            .transpose()
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        loop {
            let Some(stored) = self.stored(key)? else { return Ok(None) };
            let Some(pointer) = Pointer::decode(&stored) else { return Ok(Some(stored.to_vec())) };
            let missing = || damaged(format!("the file {} is missing", values::FILE));
            match self.shared.values.get().ok_or_else(missing).and_then(|file| file.read(pointer)) {
                Ok(value) => return Ok(Some(value)),
                // A flush or a compaction has released the space meanwhile.
                Err(_) if self.stored(key)?.as_ref() != Some(&stored) => {}
                Err(error) => return Err(failed_to(self.dir(), "read", error.kind(), &error.to_string())),
            }
        }
    }

    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Box<dyn Iterator<Item = io::Result<LazyRow>>> {
        let from = match from {
            Bound::Unbounded => Bound::Excluded(META_ROW),
            bounded => bounded,
        };
        // With an upper bound, sled would scan to the end of the tree to find that no more rows
        // match. So the iterator checks the bound itself.
        let shared = Arc::clone(&self.shared);
        let mut rows = Some(self.tree.range::<&[u8], _>((from, Bound::Unbounded)));
        let to = to.map(<[u8]>::to_vec);
        let is_after = move |key: &[u8]| match &to {
            Bound::Included(last) => key > &last[..],
            Bound::Excluded(end) => key >= &end[..],
            Bound::Unbounded => false,
        };
        Box::new(std::iter::from_fn(move || {
            let open = rows.as_mut()?;
            match shared.read(|| open.next().transpose()) {
                Ok(Some((key, stored))) if !is_after(&key) => {
                    Some(Ok((key.to_vec(), Pointer::decode(&stored).is_none().then(|| stored.to_vec()))))
                }
                end => {
                    rows = None;
                    end.err().map(Err)
                }
            }
        }))
    }

    fn flush(&self, changes: &mut dyn Iterator<Item = Change<'_>>, meta: &FlushMeta) -> io::Result<()> {
        self.write("write", |writer| writer.write(changes)?.commit(meta))
    }

    fn is_cramped(&self, free: u64) -> bool {
        slabs::are_cramped(self.dir(), free).unwrap_or(true)
    }

    fn prepare_flush(&self, changes: &mut dyn Iterator<Item = Change<'_>>) -> io::Result<u64> {
        self.write("write", |writer| writer.make_room(&self.shared.reads))?;
        self.shared.read(|| super::demand::of(&self.tree, self.dir(), changes))
    }

    fn fill(&self, rows: &[(&[u8], &[u8])]) -> io::Result<()> {
        let mut changes = rows.iter().map(|(key, value)| (key.to_vec(), Some(*value)));
        self.write("write", |writer| writer.write(&mut changes))
    }

    fn sync(&self) -> io::Result<()> {
        self.write("sync", Writer::sync)
    }

    fn check_writable(&self) -> io::Result<()> {
        self.write("write", Ok)
    }

    fn separates_values(&self) -> bool {
        self.shared.values.get().is_some()
    }

    fn separate_values(&self) -> io::Result<()> {
        self.write("write", Writer::separate_values)
    }

    fn wants_compaction(&self) -> bool {
        self.shared.writer.try_lock().is_some_and(|slot| slot.as_ref().is_ok_and(Writer::wants_compaction))
    }

    fn compact(&self, free: u64) -> io::Result<()> {
        self.write("compact", |writer| writer.compact(free, &self.shared.reads))
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = ["durability_cookie", "metadata", "slabs"].map(|name| self.dir().join(name)).to_vec();
        for slab in std::fs::read_dir(self.dir().join("slabs"))? {
            files.push(slab?.path());
        }
        Ok(files)
    }

    fn missing(&self) -> io::Result<Option<PathBuf>> {
        let values = self.shared.values.get().map_or(Ok(None), ValueFile::missing)?;
        Ok(journal::missing(self.dir())?.or(values))
    }

    fn settle(&self) -> io::Result<()> {
        self.write("close", Writer::settle)
    }

    fn abandon(self: Box<Self>) {
        // The error may not have come from this store, so the writer may still exist.
        drop(take(&mut self.shared.writer.lock()));
        // Truncate the files, because deleted files use disk space for as long as sled has them
        // open.
        if let Err(e) = files::empty_tree(self.dir()) {
            tracing::warn!(dir = %self.dir().display(), error = %e, "disk space not freed until the next \
                start");
        }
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

/// Runs a sled call on the store in `dir`, and converts a panic into an error.
fn catching<R>(dir: &Path, what: &str, call: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
    let before = CATCHING.replace(true);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(call));
    CATCHING.set(before);
    let result = result.unwrap_or_else(|panic| Err(error_of_panic(panic_text(&*panic))));
    result.map_err(|e| failed_to(dir, what, e.kind(), &e.to_string()))
}

/// A panic of sled means damage, unless sled has unwrapped an error of the operating system. A
/// server that takes intact tables for damaged would set them aside.
fn error_of_panic(text: &str) -> io::Error {
    let code = text.split_once("Os { code: ").and_then(|(_, rest)| rest.split_once(',')?.0.parse().ok());
    code.map_or_else(|| damaged(text.to_owned()), io::Error::from_raw_os_error)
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

    use super::*;
    use crate::store::writes::SLICE;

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
        let sizes = entries.map(|entry| {
            if entry.file_type().unwrap().is_dir() {
                size(&entry.path())
            } else {
                entry.metadata().unwrap().len()
            }
        });
        sizes.sum()
    }
}
