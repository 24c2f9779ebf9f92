//! Connects the machine to openraft and to the disk: apply, flush, snapshot, install.
//!
//! These rules make a crash harmless (docs/book/src/architecture.md):
//! - A flush first syncs the delta log, so the log on disk contains all entries that the flush
//!   covers.
//! - An install also syncs the delta log first, truncations included. Then it switches one symbolic
//!   link.
//! - To openraft, the last flush *is* the current snapshot, so the log is never purged beyond it.
//! - Only one flush, snapshot file or install runs at a time (`gate`), because each needs the
//!   tables exactly as one flush left them.

mod adapter;
mod install;
mod positions;
mod replica;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_machine::delta::Outcome;
use quorate_machine::versions::VERSION_3;
use quorate_machine::{Checkpoint, Reader, Registry};
use quorate_service::Millis;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub use self::adapter::{SnapshotHandle, StateMachine};
use self::install::Skipping;
pub use self::install::{Built, INCOMING, NotReplaced};
use self::positions::Positions;
pub use self::positions::RevisionLocation;
use self::replica::Replica;
use crate::files;
use crate::fs::{File, FileSystem, Part};
use crate::identity::Identity;
use crate::log::DeltaLog;
use crate::medium::Medium;
use crate::raft_types::{Entry, LogId, Payload, StoredMembership};
use crate::rows::Overlay;
use crate::sometimes;
use crate::store::{FlushMeta, Store};
use crate::task::Blocking;

/// Dirty bytes at which a flush is requested. A flush of a large table writes nearly all of its
/// pages, so few large flushes cost less than many small ones.
pub const FLUSH_BYTES: usize = 40 << 20;
/// At this many dirty bytes, new writes are rejected and the client must retry later.
pub const OVERLOADED_BYTES: usize = 128 << 20;
/// Dirty bytes at which apply waits for a flush, because committed entries cannot be rejected.
pub const FULL_BYTES: usize = 224 << 20;

const _: () = assert!(FLUSH_BYTES < OVERLOADED_BYTES && OVERLOADED_BYTES < FULL_BYTES);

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
        check_hash(&*store, &meta)?;
        Ok(Self { medium: medium.clone(), store, meta, lock })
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
    replica: Mutex<Replica>,
    /// Held while an entry is applied and while the state is replaced.
    applying: tokio::sync::Mutex<()>,
    /// While the state is being replaced, entries are skipped and applied later. Apply must not
    /// wait instead: openraft would neither write entries nor vote.
    skipping: Mutex<Skipping>,
    /// The last flush is the next snapshot that openraft builds.
    offered: AtomicBool,
    /// Held by a flush, by the writing of a snapshot file, and by an install.
    gate: tokio::sync::Mutex<()>,
    /// Counts up before an install changes the link, and again when `replica` has the new tables.
    switches: AtomicU64,
    last_flush: Mutex<FlushMeta>,
    /// How long the last flush took, in milliseconds.
    flush_ms: AtomicU64,
    applied: watch::Sender<Applied>,
    /// A copy of [`Reader::permissions`]. Requests compare it without a lock.
    permissions: AtomicU64,
    events: OnceLock<Arc<dyn EventSink>>,
    checkpoints: watch::Sender<Vec<Checkpoint>>,
    /// Wakes the task that runs the flushes. Apply notifies it when many bytes are dirty.
    flush_wanted: Notify,
    /// Wakes apply after a flush, when the overlay has room again.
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
        let Flushed { medium, store, meta, lock } = flushed;
        let applied = Applied { log_id: meta.applied, revision: meta.revision };
        applied.log_id.into_iter().for_each(|id| log.note_applied(id));
        let replica = Replica::new(registry.clone(), store, meta.clone())?;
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
                replica: Mutex::new(replica),
                applying: tokio::sync::Mutex::default(),
                skipping: Mutex::default(),
                offered: AtomicBool::new(false),
                gate: tokio::sync::Mutex::new(()),
                switches: AtomicU64::new(0),
                last_flush: Mutex::new(meta),
                flush_ms: AtomicU64::new(0),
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

    /// Reads the state. The revision does not change while the closure runs.
    ///
    /// # Errors
    /// If an apply failed or panicked, because the state may then be half changed. Also if a
    /// primary lacks an entry that is committed here ([`DeltaLog::overwritten`]), because no other
    /// server has this state.
    pub fn read<R>(&self, read: impl FnOnce(&Reader<'_>) -> R) -> io::Result<R> {
        Ok(read(&self.replica()?.reader()))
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

    /// Counts the distinct keys in the tables whose rows begin with these prefixes. Commands run during
    /// the first count. Later calls for the same tables return at once.
    ///
    /// # Errors
    /// As [`Self::read_hashed`].
    pub async fn count_keys(&self, tables: &[Vec<u8>]) -> io::Result<u64> {
        loop {
            if let Some(keys) = self.replica()?.count_keys(tables)? {
                return Ok(keys);
            }
            tokio::task::yield_now().await;
        }
    }

    /// The current position and state hash.
    ///
    /// # Errors
    /// As [`Self::read_hashed`].
    pub fn standing(&self) -> io::Result<Standing> {
        let mut replica = self.replica()?;
        let (hash, dirty_bytes) = (replica.hash()?, replica.rows().dirty_bytes());
        let (revision, time) = (replica.reader().revision(), replica.reader().time());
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

    fn replica(&self) -> io::Result<MutexGuard<'_, Replica>> {
        if let Some(evidence) = self.shared.log.overwritten() {
            return Err(damaged(evidence));
        }
        let replica = self.shared.replica.lock();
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

    /// Where blocking disk operations run.
    pub fn blocking(&self) -> Blocking {
        self.shared.medium.blocking
    }

    /// Runs a blocking operation that writes tables or snapshots.
    async fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        self.fs().wait(Part::Tables).await;
        self.blocking().run(work).await?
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
        self.shared.last_flush.lock().unwrap_or_else(PoisonError::into_inner).clone()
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

    /// Whether apply waits for a flush: the last entry set a checkpoint while one was running.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn waits_for_flush(&self) -> io::Result<bool> {
        Ok(self.replica()?.at_checkpoint())
    }

    /// Waits until a flush should run.
    pub async fn flush_wanted(&self) {
        self.shared.flush_wanted.notified().await;
    }

    /// Applies one entry. Waits for a flush while the overlay is full.
    pub(super) async fn apply(&self, log_id: LogId, payload: &Payload) -> io::Result<Vec<Outcome>> {
        let _applying = self.shared.applying.lock().await;
        // A deposed primary may have a client that waits for one of these entries. Without an
        // outcome, the client learns that the outcome is unknown.
        let held = self.shared.applied.borrow().log_id >= Some(log_id);
        if held || self.skipping().skip(log_id) {
            return Ok(Vec::new());
        }
        self.apply_alone(log_id, payload).await
    }

    /// Like [`Self::apply`], for callers that hold the lock `applying`.
    async fn apply_alone(&self, log_id: LogId, payload: &Payload) -> io::Result<Vec<Outcome>> {
        loop {
            let room = self.shared.room.notified();
            let (dirty, checkpoint_frozen) = {
                let mut replica = self.replica()?;
                (replica.rows().dirty_bytes(), replica.freeze_checkpoint()?)
            };
            if dirty >= FLUSH_BYTES {
                self.shared.flush_wanted.notify_one();
            }
            if dirty < FULL_BYTES && checkpoint_frozen {
                break;
            }
            sometimes::APPLY_WAITS.reach();
            room.await;
        }
        let sink = self.shared.events.get();
        let (outcomes, revision, checkpoints, events) = {
            let mut replica = self.replica()?;
            if sink.is_some_and(|sink| sink.wants_events()) {
                replica.collect_events();
            }
            let outcomes = replica.apply(log_id, payload)?;
            let events = replica.take_events();
            let at_checkpoint = replica.at_checkpoint();
            replica.freeze_checkpoint()?;
            let checkpoints = at_checkpoint.then(|| replica.checkpoints()).transpose()?;
            // Before the lock is released: nobody may read the new state with old permissions.
            self.shared.permissions.store(replica.reader().permissions(), Ordering::Release);
            (outcomes, replica.reader().revision(), checkpoints, events)
        };
        if let Some(sink) = sink {
            sink.publish(revision, events.as_deref());
        }
        if let Some(checkpoints) = checkpoints {
            self.shared.flush_wanted.notify_one();
            self.shared.checkpoints.send_replace(checkpoints);
        }
        self.shared.log.note_applied(log_id);
        self.positions().push(log_id.index, revision);
        self.shared.applied.send_replace(Applied { log_id: Some(log_id), revision });
        Ok(outcomes)
    }

    /// Applies the committed entries that are not flushed yet. Runs before openraft starts.
    /// openraft would read 64 entries at once, whatever their size, and would wait forever on a
    /// full overlay, because no flushes run before it has started.
    ///
    /// # Errors
    /// If an entry cannot be read or applied, or a flush fails. The node must then not start.
    pub async fn replay(&self) -> io::Result<()> {
        let end = self.log().committed().map_or(0, |id| id.index + 1);
        let mut next = self.applied().borrow().log_id.map_or(0, |id| id.index + 1);
        if next < end {
            tracing::info!(from = next, to = end - 1, "replaying log");
        }
        while next < end {
            let entries = self.log().read(next, end)?;
            if entries.first().is_none_or(|entry| entry.log_id.index != next) {
                return Err(damaged(format!("entry {next} is committed but missing in the log")));
            }
            for Entry { log_id, payload } in entries {
                let flush = {
                    let replica = self.replica()?;
                    replica.wants_flush() || replica.rows().dirty_bytes() >= FLUSH_BYTES
                };
                if flush {
                    self.flush().await?;
                }
                self.apply(log_id, &payload).await?;
                next = log_id.index + 1;
            }
            // Let the task that handles signals run.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Writes the dirty rows to disk as one atomic batch. Returns the position of the last flush.
    ///
    /// # Errors
    /// If the disk fails. The node must then stop.
    pub async fn flush(&self) -> io::Result<FlushMeta> {
        let state = self.clone();
        to_the_end(async move {
            let _gate = state.shared.gate.lock().await;
            state.flush_gated().await
        })
        .await
    }

    /// Flushes before openraft builds a snapshot, which is then this flush. Otherwise openraft would
    /// flush again, which costs the same even if few rows have changed meanwhile.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub async fn flush_for_snapshot(&self) -> io::Result<()> {
        self.flush().await?;
        self.shared.offered.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The next snapshot for openraft: the flush of [`Self::flush_for_snapshot`], or a new one.
    async fn next_snapshot(&self) -> io::Result<FlushMeta> {
        match self.shared.offered.swap(false, Ordering::Relaxed) {
            true => Ok(self.last_flush()),
            false => self.flush().await,
        }
    }

    /// Flushes for the last time and closes the store. Drop all handles afterwards.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub async fn close(&self) -> io::Result<()> {
        let flushed = self.flush().await;
        if let Ok(store) = self.store() {
            self.blocking().run(move || store.close()).await?;
        }
        flushed.map(drop)
    }

    /// Like [`Self::flush`], for callers that hold the `gate`.
    async fn flush_gated(&self) -> io::Result<FlushMeta> {
        loop {
            let last = self.last_flush();
            let (held, (frozen, meta), store) = {
                let mut replica = self.replica()?;
                let store = replica.rows().store().handle();
                // First the rows as of a checkpoint, then the later ones.
                match replica.take_held() {
                    Some(held) => (true, held, store),
                    None if replica.applied() == last.applied.as_ref() => return Ok(last),
                    None if replica.rows().is_frozen() => {
                        let text = "an earlier flush failed; restart the server to replay the log";
                        return Err(io::Error::other(text));
                    }
                    None => (false, replica.freeze()?, store),
                }
            };
            let meta = self.write_frozen(frozen, meta, store).await?;
            if !held {
                return Ok(meta);
            }
        }
    }

    async fn write_frozen(
        &self,
        frozen: Arc<Overlay>,
        mut meta: FlushMeta,
        store: Box<dyn Store>,
    ) -> io::Result<FlushMeta> {
        let begun = Instant::now();
        // Safety: the log on disk must contain all entries that the flush covers.
        meta.mark = self.shared.log.sync().await?;
        assert!(meta.mark.end <= self.shared.log.synced().end, "a flush is ahead of the log on disk");
        assert!(
            !meta.applied.is_some_and(|id| self.shared.log.awaits_sync(id)),
            "a flush has entries that are not synced"
        );
        assert!(meta.applied >= self.last_flush().applied, "a flush is older than the last one");
        let (dir, version) = (self.shared.dir.clone(), self.read(|reader| reader.versions().cluster)?);
        let fs = Arc::clone(self.fs());
        let writing = move || {
            if version >= VERSION_3 && !store.separates_values() {
                Identity::raise_format(&*fs, &dir)?;
                store.separate_values()?;
            }
            store.flush(&mut frozen.changes(), &meta).map(|()| meta)
        };
        let meta = self.run(writing).await?;
        sometimes::FLUSH.reach();
        self.shared.flush_ms.store(begun.elapsed().as_millis() as u64, Ordering::Relaxed);
        let mut next = Some(0);
        while let Some(from) = next {
            next = self.replica()?.cache_frozen(from);
            // Entries may be applied in between.
            tokio::task::yield_now().await;
        }
        let thawed = self.replica()?.thawed();
        *self.shared.last_flush.lock().unwrap_or_else(PoisonError::into_inner) = meta.clone();
        self.shared.room.notify_waiters();
        // Dropping many rows takes milliseconds, so neither apply nor this thread may wait for it.
        self.blocking().run(move || drop(thawed)).await?;
        Ok(meta)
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
pub(crate) fn check_hash(store: &dyn Store, meta: &FlushMeta) -> io::Result<()> {
    use std::ops::Bound::Unbounded;
    let mut hash = 0u128;
    for row in store.range(Unbounded, Unbounded) {
        let (key, value) = row?;
        hash = hash.wrapping_add(quorate_service::tables::row_hash(&key, &value));
    }
    if hash == meta.hash {
        return Ok(());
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
