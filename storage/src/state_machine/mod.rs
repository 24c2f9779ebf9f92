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
mod positions;
mod progress;
mod propose;
mod replica;
mod room;
mod snapshots;

#[cfg(test)]
mod tests;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_machine::{Checkpoint, Reader, Registry};
use quorate_service::Millis;
use quorate_standby as standby;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub use self::adapter::{SnapshotHandle, StateMachine};
use self::install::Skipping;
pub use self::install::{Built, INCOMING, NotReplaced};
use self::positions::Positions;
pub use self::positions::RevisionLocation;
use self::progress::Progress;
use self::replica::Replica;
pub use self::room::Peak;
use self::snapshots::Reading;
use crate::data_size::DataSize;
use crate::files;
use crate::fs::{File, FileSystem, Part};
use crate::log::DeltaLog;
use crate::medium::Medium;
use crate::raft_types::{LogId, StoredMembership};
use crate::ram::Memory;
use crate::rows::{Classify, Counts, Inventory, SlowReads};
use crate::store::{FlushMeta, Store};
use crate::task::Blocking;

/// The first count of the keys takes turns with the other work. It runs as long as that has, up to this time.
const MAX_COUNT_TURN: Duration = Duration::from_millis(10);
/// From this many commands on, the time of an entry is mostly that of its commands.
const TIMED_COMMANDS: u64 = 64;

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

/// How far this replica has applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last applied log id.
    pub log_id: Option<LogId>,
    /// The revision after that entry.
    pub revision: u64,
}

/// The position and state hash of a replica, all at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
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

/// Whether the work on a replica's state advances.
#[derive(Debug, Clone, Copy)]
pub struct Activity {
    /// Grows with each delta, and each time the state is locked.
    pub steps: u64,
    /// Whether the state is locked now.
    pub is_locked: bool,
}

/// Receives the events of each entry right after it was applied. See [`State::publish_to`].
pub trait EventSink: Send + Sync {
    /// Whether the events of the next entry are wanted. Collecting them costs a copy.
    fn wants_events(&self) -> bool;

    /// Takes the events of an entry, as encoded blocks ([`quorate_service::events::stored`]).
    /// `revision` is the one after the entry. With `None`, there may have been events up to this
    /// revision, and only [`State::read`] has them: nobody wanted them, or a snapshot was
    /// installed.
    fn publish(&self, revision: u64, events: Option<&[Vec<u8>]>);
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

struct Shared {
    dir: PathBuf,
    medium: Medium,
    _lock: Box<dyn File>,
    log: DeltaLog,
    registry: Registry,
    replica: std::sync::Mutex<Replica>,
    /// See [`Activity::steps`].
    steps: AtomicU64,
    /// See [`State::command_time`], in nanoseconds.
    command_nanos: AtomicU64,
    slow_reads: SlowReads,
    /// Why no snapshot can be written from these tables.
    damage: watch::Sender<Option<String>>,
    /// Held while an entry is applied and while the state is replaced.
    applying: tokio::sync::Mutex<()>,
    /// While the state is being replaced, entries are skipped and applied later. Apply must not
    /// wait instead: openraft would neither write entries nor vote.
    skipping: Mutex<Skipping>,
    /// The last flush is the next snapshot that openraft builds.
    offered: AtomicBool,
    /// Ends the wait of a flush for disk space.
    is_closing: AtomicBool,
    /// Held while a snapshot reads the tables, and by an install. It is locked before `gate`.
    reader: tokio::sync::Mutex<()>,
    /// Held by a flush, a build and an install.
    gate: tokio::sync::Mutex<()>,
    /// Counts up before an install changes the link, and again when `replica` has the new tables.
    switches: AtomicU64,
    /// The errors of the builds that could not write their tables.
    failed_builds: Mutex<Vec<io::Error>>,
    /// The free bytes that the last build needed besides its file, if it lacked them. Otherwise 0.
    build_room: AtomicU64,
    /// Whether the file system has no sparse files, once that has mattered.
    lacks_holes: OnceLock<bool>,
    last_flush: Mutex<FlushMeta>,
    /// How long the last flush took, in milliseconds.
    flush_ms: AtomicU64,
    /// When the current write of tables began.
    writing: Mutex<Option<Instant>>,
    reading: Mutex<Reading>,
    applied: watch::Sender<Applied>,
    /// A copy of [`Reader::permissions`]. Requests compare it without a lock.
    permissions: AtomicU64,
    events: OnceLock<Arc<dyn EventSink>>,
    checkpoints: watch::Sender<Vec<Checkpoint>>,
    /// Wakes the task that runs the flushes. Apply notifies it when many bytes are dirty.
    flush_wanted: Notify,
    /// Wakes apply after a flush, when there is room for dirty rows again.
    room: Notify,
    positions: Mutex<Positions>,
    /// Bytes that snapshots must leave free on the disk.
    reserve: AtomicU64,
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
        let slow_reads = SlowReads::default();
        replica.rows_mut().report_to(slow_reads.clone());
        let checkpoints = replica.checkpoints()?;
        let permissions = AtomicU64::new(replica.reader().permissions());
        let positions = Mutex::new(Positions::at(&applied));
        Ok(Self {
            shared: Arc::new(Shared {
                dir: dir.to_owned(),
                medium,
                _lock: lock,
                log,
                registry,
                replica: std::sync::Mutex::new(replica),
                steps: AtomicU64::new(0),
                command_nanos: AtomicU64::new(0),
                slow_reads,
                damage: watch::Sender::new(None),
                applying: tokio::sync::Mutex::default(),
                skipping: Mutex::default(),
                offered: AtomicBool::new(false),
                is_closing: AtomicBool::new(false),
                reader: tokio::sync::Mutex::new(()),
                gate: tokio::sync::Mutex::new(()),
                switches: AtomicU64::new(0),
                failed_builds: Mutex::default(),
                build_room: AtomicU64::new(0),
                lacks_holes: OnceLock::new(),
                last_flush: Mutex::new(meta),
                flush_ms: AtomicU64::new(0),
                writing: Mutex::default(),
                reading: Mutex::default(),
                applied: watch::Sender::new(applied),
                permissions,
                events: OnceLock::new(),
                checkpoints: watch::Sender::new(checkpoints),
                flush_wanted: Notify::new(),
                room: Notify::new(),
                positions,
                reserve: AtomicU64::new(0),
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
    pub fn standing(&self) -> io::Result<Standing> {
        let mut replica = self.replica()?;
        let hash = replica.hash()?;
        let dirty_bytes = replica.rows().dirty_bytes();
        let revision = replica.reader().revision();
        let time = replica.reader().time();
        Ok(Standing { applied: replica.applied().copied(), revision, time, hash, dirty_bytes })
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

    fn step(&self) {
        self.shared.steps.fetch_add(1, Ordering::Relaxed);
    }

    fn steps(&self) -> u64 {
        self.shared.steps.load(Ordering::Relaxed)
    }

    /// How long a command took to apply, on average in the last entry that had many.
    pub fn command_time(&self) -> Duration {
        Duration::from_nanos(self.shared.command_nanos.load(Ordering::Relaxed))
    }

    fn note_commands(&self, count: u64, took: Duration) {
        if count >= TIMED_COMMANDS {
            self.shared.command_nanos.store(took.as_nanos() as u64 / count, Ordering::Relaxed);
        }
    }

    /// Looks at the work on the state, without waiting for it.
    pub fn activity(&self) -> Activity {
        let is_locked = matches!(self.shared.replica.try_lock(), Err(std::sync::TryLockError::WouldBlock));
        Activity { steps: self.steps(), is_locked }
    }

    /// How long commands and queries have waited for slow reads of the tables, in all. Does not wait.
    pub fn slow_reads(&self) -> Duration {
        self.shared.slow_reads.total()
    }

    /// Subscribes to the damage that a snapshot has met in the tables. An install ends it.
    pub fn damage(&self) -> watch::Receiver<Option<String>> {
        self.shared.damage.subscribe()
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

    /// Runs a blocking operation that writes tables.
    async fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        *self.shared.writing.lock() = Some(Instant::now());
        self.fs().wait(Part::Tables).await;
        self.run_now(work).await
    }

    /// Like [`Self::run`], for an operation without a sync. It can hang too.
    async fn run_now<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        self.shared.writing.lock().get_or_insert_with(Instant::now);
        let result = self.blocking().run(work).await;
        *self.shared.writing.lock() = None;
        result?
    }

    /// How long the current write of tables has taken; `None` if none is running.
    pub fn write_time(&self) -> Option<Duration> {
        self.shared.writing.lock().map(|begun| begun.elapsed())
    }

    /// Subscribes to the position of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.shared.applied.subscribe()
    }

    /// The revision of the permissions, as [`Reader::permissions`] returns it, but without a lock.
    pub fn permissions(&self) -> u64 {
        self.shared.permissions.load(Ordering::Acquire)
    }

    /// From now on, passes the events of each applied entry to `sink`, before [`Self::applied`]
    /// shows that entry. Only the first call has an effect.
    pub async fn publish_to(&self, sink: Arc<dyn EventSink>) {
        let _applying = self.shared.applying.lock().await;
        self.shared.events.get_or_init(|| sink).publish(self.shared.applied.borrow().revision, None);
    }

    /// Subscribes to the last checkpoints, oldest first.
    pub fn checkpoints(&self) -> watch::Receiver<Vec<Checkpoint>> {
        self.shared.checkpoints.subscribe()
    }

    /// The position of the last flush.
    pub fn last_flush(&self) -> FlushMeta {
        self.shared.last_flush.lock().clone()
    }

    /// The revision of the last flush.
    pub fn flushed_revision(&self) -> u64 {
        self.shared.last_flush.lock().revision
    }

    /// How long the last flush took.
    pub fn flush_time(&self) -> Duration {
        Duration::from_millis(self.shared.flush_ms.load(Ordering::Relaxed))
    }

    /// The size of the rows that are not flushed yet, in bytes.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn dirty_bytes(&self) -> io::Result<usize> {
        Ok(self.replica()?.rows().dirty_bytes())
    }

    /// Waits until a flush should run.
    pub async fn flush_wanted(&self) {
        // A notification may be older than the last flush.
        while !self.replica().is_ok_and(|replica| replica.wants_flush()) {
            self.shared.flush_wanted.notified().await;
        }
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
