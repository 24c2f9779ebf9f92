//! Connects the machine to openraft and to the disk: apply, flush, snapshot, install.
//!
//! `apply` changes rows only in memory, because the log has already made the entry durable. From time to
//! time, a *flush* writes the changed rows to the tables, with the id of the last entry that they contain. A
//! start opens the tables, and applies the committed entries after that id again:
//!
//! ```text
//! log      … 98 99 100 | 101 102 103
//! tables   as of 100   | lost in a crash, and replayed
//! ```
//!
//! A follower that needs entries which the primary has purged gets a snapshot instead. An *install* builds
//! new tables from it in another directory, so a failure leaves the old ones intact.
//!
//! These rules make a crash harmless (docs/book/src/architecture.md):
//! - A flush first syncs the delta log, so the log on disk contains all entries that the flush
//!   covers.
//! - An install also syncs the delta log first, truncations included. Then it switches one symbolic
//!   link.
//! - To openraft, the last flush *is* the current snapshot, so the log is never purged beyond it.
//! - Only one flush or install runs at a time (`gate`), because each needs the tables exactly as one
//!   flush left them. A snapshot begins between two, and keeps seeing the rows of that moment.

mod adapter;
mod apply;
mod flush;
mod install;
mod meters;
mod positions;
mod progress;
mod propose;
mod published;
mod replica;
mod room;
mod snapshots;

#[cfg(test)]
mod tests;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::{Reader, Registry};
use quorate_service::Millis;
use quorate_standby as standby;
use tokio::time::Instant;

pub use self::adapter::{SnapshotHandle, StateMachine};
use self::apply::Applying;
use self::flush::Flushes;
use self::install::Installs;
pub use self::install::{Built, INCOMING, NotReplaced};
pub use self::meters::Activity;
use self::meters::Meters;
use self::positions::Positions;
pub use self::positions::RevisionLocation;
use self::progress::Progress;
use self::published::Published;
pub use self::published::{Applied, EventSink};
use self::replica::Replica;
pub use self::room::Peak;
use self::room::Space;
use self::snapshots::Snapshots;
use crate::data_size::DataSize;
use crate::files;
use crate::fs::{File, FileSystem};
use crate::log::DeltaLog;
use crate::medium::Medium;
use crate::raft_types::{LogId, StoredMembership};
use crate::ram::Memory;
use crate::rows::{Classify, Counts, Inventory};
use crate::store::{FlushMeta, Store};
use crate::task::Blocking;

/// The first count of the keys takes turns with the other work. It runs as long as that has, up to this time.
const MAX_COUNT_TURN: Duration = Duration::from_millis(10);

/// The numbers of dirty bytes at which something happens.
#[derive(Debug, Clone, Copy)]
pub struct DirtyLimits {
    /// A flush is requested. A flush of a large table writes nearly all of its pages, so few large
    /// flushes cost less than many small ones.
    pub flush: usize,
    /// New writes are rejected, and the client must retry later.
    pub overloaded: usize,
    /// Apply waits for a flush, because committed entries cannot be rejected.
    pub full: usize,
}

impl DirtyLimits {
    /// The limits that suit this memory.
    pub fn within(memory: Memory) -> Self {
        let [flush, overloaded, full] = [40, 128, 224].map(|mib| memory.scale(mib << 20));
        Self { flush, overloaded, full }
    }
}

/// The position and state hash of a replica, all at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The last applied log id.
    pub applied: Option<LogId>,
    /// The revision after that entry.
    pub revision: u64,
    /// The logged time, in milliseconds since the Unix epoch.
    pub time: Millis,
    /// The hash of all rows; equal on all replicas at the same revision.
    pub hash: u128,
    /// The size of the rows that are not flushed yet.
    pub dirty_bytes: usize,
}

/// The tables as the last flush left them.
pub struct Flushed {
    medium: Medium,
    store: Box<dyn Store>,
    meta: FlushMeta,
    inventory: Inventory,
    lock: Box<dyn File>,
}

/// The target of the symbolic link `state`.
pub(crate) fn link(fs: &dyn FileSystem, dir: &Path) -> io::Result<PathBuf> {
    fs.read_link(&dir.join("state")).map_err(|e| match e.kind() {
        io::ErrorKind::InvalidInput => damaged(
            "state is not a link to state-N/: the directory was copied without its links. Copy it again \
             with cp -a",
        ),
        _ => e,
    })
}

impl Flushed {
    /// Opens the tables of the server's directory `dir` on `medium`, and checks their hash. Locks
    /// the directory while they are in use.
    ///
    /// # Errors
    /// `InvalidData` if they are damaged; `WouldBlock` if another process has the directory open.
    pub fn open(medium: &Medium, dir: &Path) -> io::Result<Self> {
        let fs = &*medium.fs;
        // Lock first: files that look like leftovers may belong to a running install.
        let lock = files::lock(fs, dir)?;
        // A killed process, or a copy, may have left files that are not on disk yet.
        files::sync_files(fs, dir)?;
        install::remove_leftovers(fs, dir)?;
        install::sweep_snapshots(fs, dir)?;
        // Opened by its real name, because a later install points the link at another directory.
        let store = medium.open_store(&dir.join(link(fs, dir)?))?;
        let meta = store.meta()?.unwrap_or_default();
        let inventory = check_hash(&*store, &meta)?;
        Ok(Self { medium: medium.clone(), store, meta, inventory, lock })
    }

    /// The position of the last flush.
    pub fn meta(&self) -> &FlushMeta {
        &self.meta
    }
}

/// A handle to one replica's state. Clones share it.
#[derive(Clone)]
pub struct State {
    shared: Arc<Shared>,
}

/// Each part belongs to the module that has its job. Their locks are taken in this order: `applying.lock`,
/// `snapshots.reader`, `flushes.gate`, `replica`.
struct Shared {
    dir: PathBuf,
    medium: Medium,
    _lock: Box<dyn File>,
    log: DeltaLog,
    registry: Registry,
    replica: std::sync::Mutex<Replica>,
    applying: Applying,
    flushes: Flushes,
    snapshots: Snapshots,
    installs: Installs,
    space: Space,
    published: Published,
    meters: Meters,
}

impl State {
    /// Creates the state of the server's directory `dir` from its `flushed` tables.
    ///
    /// # Errors
    /// `InvalidData` if they are damaged.
    pub fn new(dir: &Path, registry: Registry, log: DeltaLog, flushed: Flushed) -> io::Result<Self> {
        let Flushed { medium, store, meta, inventory, lock } = flushed;
        let applied = Applied { log_id: meta.applied, revision: meta.revision };
        applied.log_id.into_iter().for_each(|id| log.note_applied(id));
        let mut replica = Replica::new(registry.clone(), store, meta.clone(), inventory, medium.memory)?;
        let meters = Meters::default();
        replica.rows_mut().report_to(meters.slow_reads.clone());
        let applying = Applying::at(&applied);
        let checkpoints = replica.checkpoints()?;
        let published = Published::new(applied, replica.reader().permissions(), checkpoints);
        Ok(Self {
            shared: Arc::new(Shared {
                dir: dir.to_owned(),
                medium,
                _lock: lock,
                log,
                registry,
                replica: std::sync::Mutex::new(replica),
                applying,
                flushes: Flushes::after(meta),
                snapshots: Snapshots::default(),
                installs: Installs::default(),
                space: Space::default(),
                published,
                meters,
            }),
        })
    }

    /// Reads the state. The revision does not change while the closure runs. If the closure panics, the
    /// state stays usable.
    ///
    /// # Errors
    /// If an apply failed or panicked, because the state may then be half changed. Also if a
    /// primary lacks an entry that is committed here ([`DeltaLog::overwritten`]), because no other
    /// server has this state.
    pub fn read<R>(&self, read: impl FnOnce(&Reader<'_>) -> R) -> io::Result<R> {
        let mut replica = self.replica()?;
        let result = catch_unwind(AssertUnwindSafe(|| read(&replica.reader())));
        replica.rows_mut().cache_reads();
        // A panic would poison the lock.
        drop(replica);
        Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Like [`Self::read`], but also passes the size of the rows.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_sized<R>(&self, read: impl FnOnce(&Reader<'_>, DataSize) -> R) -> io::Result<R> {
        let replica = self.replica()?;
        Ok(read(&replica.reader(), replica.size()))
    }

    /// Like [`Self::read`], but also passes the state hash at that revision.
    ///
    /// # Errors
    /// As [`Self::read`], and if a row cannot be read. The node must then stop.
    pub fn read_hashed<R>(&self, read: impl FnOnce(&Reader<'_>, u128) -> R) -> io::Result<R> {
        let mut replica = self.replica()?;
        let hash = replica.hash()?;
        Ok(read(&replica.reader(), hash))
    }

    /// Counts the distinct keys in the tables whose rows begin with these prefixes, by class. Commands run
    /// during the first count. Later calls for the same tables return at once, and must classify alike.
    ///
    /// # Errors
    /// As [`Self::read_hashed`].
    pub async fn count_keys(&self, tables: &[Vec<u8>], classify: Classify) -> io::Result<Counts> {
        let mut turn_end = Instant::now();
        loop {
            if let Some(keys) = self.replica()?.rows_mut().count_keys(tables, classify)? {
                return Ok(keys);
            }
            let paused = Instant::now();
            if paused >= turn_end {
                tokio::task::yield_now().await;
                // With one step for each turn, the count would take the longer, the busier the server is.
                turn_end = Instant::now() + paused.elapsed().min(MAX_COUNT_TURN);
            }
        }
    }

    /// The current position and state hash.
    ///
    /// # Errors
    /// As [`Self::read_hashed`].
    pub fn summary(&self) -> io::Result<Summary> {
        let mut replica = self.replica()?;
        let hash = replica.hash()?;
        let dirty_bytes = replica.rows().dirty_bytes();
        let revision = replica.reader().revision();
        let time = replica.reader().time();
        Ok(Summary { applied: replica.applied().copied(), revision, time, hash, dirty_bytes })
    }

    /// The last applied log id and membership.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn applied_state(&self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let replica = self.replica()?;
        Ok((replica.applied().copied(), replica.membership().clone()))
    }

    /// A new handle to the current store.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn store(&self) -> io::Result<Box<dyn Store>> {
        Ok(self.replica()?.rows().store().handle())
    }

    fn replica(&self) -> io::Result<std::sync::MutexGuard<'_, Replica>> {
        if let Some(evidence) = self.shared.log.overwritten() {
            return Err(damaged(evidence));
        }
        debug_assert!(!standby::is_covered(), "a covered task waits for the state");
        let replica = self.shared.replica.lock();
        self.step();
        let replica = replica.map_err(|_| io::Error::other("the state is unusable: an apply panicked"))?;
        replica.usable()?;
        Ok(replica)
    }

    /// Whether both handles share one replica.
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// The registered services.
    pub fn registry(&self) -> &Registry {
        &self.shared.registry
    }

    /// The delta log.
    pub fn log(&self) -> &DeltaLog {
        &self.shared.log
    }

    /// The file system of the server's directory.
    pub fn fs(&self) -> &Arc<dyn FileSystem> {
        &self.shared.medium.fs
    }

    /// The memory that this server plans with.
    pub fn memory(&self) -> Memory {
        self.shared.medium.memory
    }

    /// The limits for [`Self::dirty_bytes`].
    pub fn dirty_limits(&self) -> DirtyLimits {
        DirtyLimits::within(self.memory())
    }

    /// Where blocking disk operations run.
    pub fn blocking(&self) -> Blocking {
        self.shared.medium.blocking
    }

    /// The size of the rows that are not flushed yet, in bytes.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn dirty_bytes(&self) -> io::Result<usize> {
        Ok(self.replica()?.rows().dirty_bytes())
    }

    /// The server's directory.
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// The directory of the snapshot files.
    pub fn snapshots_dir(&self) -> PathBuf {
        self.shared.dir.join("snapshots")
    }
}

/// Compares the hash of all rows with the hash of the last flush, to detect lost and damaged rows.
/// Returns their inventory.
pub(crate) fn check_hash(store: &dyn Store, meta: &FlushMeta) -> io::Result<Inventory> {
    use std::ops::Bound::Unbounded;
    let mut hash = 0u128;
    let mut progress = Progress::start();
    let mut inventory = Inventory::default();
    for (rows, row) in store.range(Unbounded, Unbounded).enumerate() {
        // To read the clock for each row would slow the start down.
        if rows % 256 == 0 && progress.is_due() {
            tracing::info!(rows, "still checking the tables");
        }
        let (key, value) = row?;
        hash = hash.wrapping_add(quorate_service::tables::row_hash(&key, &value));
        inventory.add(&key, &value);
    }
    if hash == meta.hash {
        return Ok(inventory);
    }
    Err(damaged("the hash of the tables differs from the hash that the last flush recorded"))
}

/// Runs `work` to its end, even if the caller is dropped. A flush that is dropped halfway would
/// leave its rows frozen forever, and a snapshot file would be written without holding the gate.
async fn to_the_end<R: Send + 'static>(
    work: impl Future<Output = io::Result<R>> + Send + 'static,
) -> io::Result<R> {
    tokio::spawn(work).await.map_err(io::Error::other)?
}

fn damaged(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
