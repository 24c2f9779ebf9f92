//! Builds the tables of a received snapshot, and installs them by switching the state link.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::apply::Skipping;
use super::{Applied, Positions, Replica, State, damaged, to_the_end};
use crate::files;
use crate::fs::FileSystem;
use crate::identity::Identity;
use crate::log::LogMark;
use crate::raft_types::{Entry, LogId};
use crate::rows::Inventory;
use crate::snapshot::{self, Verified};
use crate::sometimes;
use crate::store::{FlushMeta, Store};

/// Prefix of the names of snapshot files that openraft receives.
pub const INCOMING: &str = "incoming-";
const MIB: u64 = 1 << 20;
/// How long [`State::replace`] waits for the log to reach the received state.
const LOG_PATIENCE: Duration = Duration::from_secs(10);
const LOG_POLL: Duration = Duration::from_millis(20);
/// sled cannot close tables whose flush has failed. Each such build keeps about 80 descriptors and its
/// pages until the process ends, so the server stops at this many.
const MAX_FAILED_BUILDS: usize = 3;

/// What the builds and installs so far have left behind.
#[derive(Default)]
pub(super) struct Installs {
    /// Counts up before an install changes the link, and again when the replica has the new tables.
    switches: AtomicU64,
    /// The errors of the builds that could not write their tables.
    failed_builds: Mutex<Vec<io::Error>>,
    /// The free bytes that the last build needed besides its file, if it lacked them. Otherwise 0.
    build_room: AtomicU64,
}

impl State {
    /// Checks that the disk has room for a snapshot of `bytes`.
    ///
    /// # Errors
    /// `StorageFull`, with the remedy, if it does not.
    pub fn check_room(&self, bytes: u64) -> io::Result<()> {
        let dir = self.dir();
        let reserve = self.reserve();
        let free = self.fs().free_bytes(dir)?;
        if free >= reserve.saturating_add(bytes) {
            return Ok(());
        }
        let text = format!(
            "no room for a snapshot: it needs about {} MiB besides {} MiB of the reserve, but the disk of \
             {} has {} MiB free. Free some space there",
            bytes.div_ceil(MIB),
            reserve.div_ceil(MIB),
            dir.display(),
            free / MIB
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// Checks that the disk has room to receive a snapshot of `bytes`, and to build its tables. If necessary,
    /// deletes this server's own snapshot files, which are out of date.
    ///
    /// # Errors
    /// As [`Self::check_room`].
    pub fn make_room_to_receive(&self, bytes: u64) -> io::Result<()> {
        // Only the file shows what its tables need. So one transfer can be in vain, but no second one.
        let for_tables = self.shared.installs.build_room.load(Ordering::Relaxed).max(snapshot::STEP_BYTES);
        let check = || self.check_room(bytes.saturating_add(self.beyond_reserve(for_tables.min(bytes))));
        check().or_else(|error| {
            remove_finished(&**self.fs(), &self.snapshots_dir()).map_or(Err(error), |()| check())
        })
    }

    /// What a build of `bytes` needs besides the reserve, of which it may borrow half until its file is gone.
    fn beyond_reserve(&self, bytes: u64) -> u64 {
        bytes.saturating_sub(self.reserve() / 2)
    }

    /// The path for a snapshot that openraft receives.
    ///
    /// # Errors
    /// I/O errors.
    pub fn incoming_file(&self, transfer: u64) -> io::Result<PathBuf> {
        self.received_file(INCOMING, transfer)
    }

    /// The path for a snapshot that is being received. `prefix` keeps the names of different kinds
    /// of transfers apart, because they can run at the same time.
    ///
    /// # Errors
    /// I/O errors.
    pub fn received_file(&self, prefix: &str, transfer: u64) -> io::Result<PathBuf> {
        let dir = self.snapshots_dir();
        self.fs().create_dir_all(&dir)?;
        Ok(dir.join(format!("{prefix}{transfer}.tmp")))
    }

    /// Builds the tables of the snapshot in `file` beside the current ones, and removes the file.
    /// All large writes happen here, where an error is harmless. An error during the install stops
    /// the node.
    ///
    /// # Errors
    /// `InvalidData` if the snapshot is damaged, `StorageFull` if the disk has no room. The partial
    /// tables are then removed.
    pub async fn build(&self, file: PathBuf) -> io::Result<Built> {
        let state = self.clone();
        to_the_end(async move {
            let _gate = state.shared.flushes.gate.lock().await;
            let building = state.clone();
            state
                .run(move || {
                    let built = building.build_now(&file);
                    let _ = building.fs().remove_file(&file);
                    built
                })
                .await
        })
        .await
    }

    fn build_now(&self, file: &Path) -> io::Result<Built> {
        let fs = &**self.fs();
        let verified = Verified::new(fs, file)?;
        let room = verified.room_to_move()?;
        self.shared.installs.build_room.store(room, Ordering::Relaxed);
        self.check_room(self.beyond_reserve(room))?;
        // The next snapshot may come much later, with other data.
        self.shared.installs.build_room.store(0, Ordering::Relaxed);
        let dir = self.shared.dir.join(format!("state-{}", next_number(fs, &self.shared.dir)?));
        // The snapshot has been verified, so only the disk can still fail.
        let (store, inventory) = self.write_tables(&verified, &dir).inspect_err(|error| {
            self.shared.installs.failed_builds.lock().push(io::Error::new(error.kind(), error.to_string()));
            // The next start removes any leftovers.
            let _ = fs.remove_dir_all(&dir);
        })?;
        Ok(Built {
            fs: Arc::clone(self.fs()),
            store: Mutex::new(Some(store)),
            meta: Box::new(verified.meta),
            inventory,
        })
    }

    fn write_tables(&self, snapshot: &Verified<'_>, dir: &Path) -> io::Result<(Box<dyn Store>, Inventory)> {
        let store = self.shared.medium.open_store(dir)?;
        let mut inventory = Inventory::default();
        let filled = snapshot.move_to(&*store, &mut inventory);
        let filled = filled.and_then(|meta| store.flush(&mut std::iter::empty(), &meta));
        if let Err(error) = filled.and_then(|()| store.settle()) {
            store.abandon();
            return Err(error);
        }
        Ok((store, inventory))
    }

    /// Checks that failed calls of [`Self::build`] have not left too much behind. Call it regularly.
    ///
    /// # Errors
    /// That of a build, if several could not write their tables. The node must then stop.
    pub fn check_builds(&self) -> io::Result<()> {
        self.shared.installs.failed_builds.lock().get(MAX_FAILED_BUILDS - 1).map_or(Ok(()), |error| {
            let text = format!("{MAX_FAILED_BUILDS} snapshots could not be installed: {error}");
            Err(io::Error::new(error.kind(), text))
        })
    }

    pub(super) fn skipping(&self) -> MutexGuard<'_, Skipping> {
        self.shared.applying.skipping.lock()
    }

    /// Stops applying entries until [`Self::resume`]. Returns the last applied one.
    pub async fn skip(&self) -> Option<LogId> {
        let _applying = self.shared.applying.lock.lock().await;
        *self.skipping() = Skipping { on: true, last: None };
        self.applied().borrow().log_id
    }

    /// Applies the entries that were skipped since [`Self::skip`] to the current state, including
    /// those that arrive meanwhile. Then apply continues as usual.
    ///
    /// # Errors
    /// As [`Self::replay`]. The node must then stop.
    pub async fn resume(&self) -> io::Result<()> {
        loop {
            let _applying = self.shared.applying.lock.lock().await;
            let next = self.applied().borrow().log_id.map_or(0, |id| id.index + 1);
            let end = self.skipping().last.map_or(0, |id| id.index + 1);
            if next >= end {
                *self.skipping() = Skipping::default();
                return Ok(());
            }
            let entries = self.log().read(next, end)?;
            if entries.first().is_none_or(|entry| entry.log_id.index != next) {
                return Err(damaged(format!("entry {next} is not applied yet but missing in the log")));
            }
            for Entry { log_id, payload } in entries {
                self.apply_alone(log_id, &payload).await?;
            }
        }
    }

    /// Replaces a wrong state with the one that was `built` from another replica's. It must be as
    /// of a later entry than [`Self::skip`] returned. openraft does not notice.
    ///
    /// # Errors
    /// [`NotReplaced::Now`] leaves the state unchanged. After [`NotReplaced::Broken`], the node
    /// must stop.
    pub async fn replace(&self, built: Built) -> Result<(), NotReplaced> {
        let own = self.applied().borrow().log_id;
        let Some(new) = built.meta.applied.filter(|new| Some(new) > own.as_ref()) else {
            return Err(NotReplaced::Now("the received state is not newer than this server's".to_owned()));
        };
        // The new state may only cover entries that are in the log. The install syncs them.
        let deadline = Instant::now() + LOG_PATIENCE;
        loop {
            let entry = self.log().read(new.index, new.index + 1).map_err(NotReplaced::Broken)?;
            if entry.first().is_some_and(|entry| entry.log_id == new) {
                break;
            }
            if Instant::now() >= deadline {
                let text =
                    format!("the log does not contain entry {new} yet, which the received state covers");
                return Err(NotReplaced::Now(text));
            }
            tokio::time::sleep(LOG_POLL).await;
        }
        self.install(built).await.map(drop).map_err(NotReplaced::Broken)
    }

    /// Replaces the current state with the `built` one.
    ///
    /// # Errors
    /// I/O errors.
    pub(super) async fn install(&self, built: Built) -> io::Result<FlushMeta> {
        let state = self.clone();
        to_the_end(async move {
            let _applying = state.shared.applying.lock.lock().await;
            state.install_now(built).await
        })
        .await
    }

    async fn install_now(&self, mut built: Built) -> io::Result<FlushMeta> {
        // This closes and removes the tables that a snapshot reads.
        let _reader = self.shared.snapshots.reader.lock().await;
        let _gate = self.shared.flushes.gate.lock().await;
        // Truncations must be on disk before the switch. Otherwise, truncated entries could
        // reappear after a power cut: a log whose last entry has a greater index but an older term
        // than the applied one. openraft refuses to start with it.
        let mark = self.shared.log.sync().await?;
        assert!(mark.end <= self.shared.log.synced().end, "an install is ahead of the log on disk");
        sometimes::INSTALL.reach();
        let dir = &self.shared.dir;
        let old_dir = dir.join(self.fs().read_link(&dir.join("state"))?);
        let state = self.clone();
        let inventory = std::mem::take(&mut built.inventory);
        self.shared.installs.switches.fetch_add(1, Ordering::SeqCst);
        let (store, meta) = self.run(move || state.switch(built, mark)).await?;
        let mut replica =
            Replica::new(self.shared.registry.clone(), store, meta.clone(), inventory, self.memory())?
                .installed();
        replica.rows_mut().report_to(self.shared.meters.slow_reads.clone());
        replica.reader().check_build().map_err(io::Error::other)?;
        let checkpoints = replica.checkpoints()?;
        let old = {
            let mut current = self.replica()?;
            self.shared.published.permissions.store(replica.reader().permissions(), Ordering::Release);
            std::mem::replace(&mut *current, replica)
        };
        self.shared.installs.switches.fetch_add(1, Ordering::SeqCst);
        *self.shared.flushes.last.lock() = meta.clone();
        let applied = Applied { log_id: meta.applied, revision: meta.revision };
        applied.log_id.into_iter().for_each(|id| self.shared.log.note_applied(id));
        *self.positions() = Positions::at(&applied);
        if let Some(sink) = self.shared.published.events.get() {
            sink.publish(applied.revision, None);
        }
        self.shared.published.applied.send_replace(applied);
        self.shared.published.checkpoints.send_replace(checkpoints);
        self.shared.published.damage.send_replace(None);
        self.shared.flushes.room.notify_waiters();
        let fs = Arc::clone(self.fs());
        self.run(move || {
            if let Err(error) = old.rows().store().settle() {
                tracing::warn!(%error, "old tables not closed; they use disk space until the next start");
            }
            drop(old);
            // Remove only this directory: another snapshot may have been built meanwhile.
            fs.remove_dir_all(&old_dir)
        })
        .await?;
        Ok(meta)
    }

    /// Runs `compare`, which compares the link `state` with [`Self::store`]. Returns `None` if an
    /// install switched the tables meanwhile, because the two then differ for a good reason.
    pub(crate) fn unless_switching<R>(&self, compare: impl FnOnce() -> Option<R>) -> Option<R> {
        let switches = || self.shared.installs.switches.load(Ordering::SeqCst);
        let before = switches();
        if before % 2 == 1 {
            return None;
        }
        let difference = compare();
        if switches() == before { difference } else { None }
    }

    /// Points the link at the built tables. If the server crashes before the link is durable, the
    /// old state stays current.
    fn switch(&self, mut built: Built, mark: LogMark) -> io::Result<(Box<dyn Store>, FlushMeta)> {
        let fs = &**self.fs();
        let dir = &self.shared.dir;
        // From here on, an error leaves the tables, because the link may point at them.
        let store = built.take_store().expect("only a switch or a drop takes the store");
        let name = store.dir().file_name().unwrap_or_default().to_string_lossy().into_owned();
        let meta = FlushMeta { mark, ..FlushMeta::clone(&built.meta) };
        store.flush(&mut std::iter::empty(), &meta)?;
        if store.separates_values() {
            Identity::raise_format(fs, dir)?;
        }
        files::sync_dir(fs, dir)?;
        files::point(fs, &dir.join("state"), &name)?;
        Ok((store, meta))
    }
}

/// Why [`State::replace`] did not replace the state.
#[derive(Debug, thiserror::Error)]
pub enum NotReplaced {
    /// Not possible now; the caller can retry.
    #[error("{0}")]
    Now(String),
    /// The disk failed halfway.
    #[error("the state cannot be replaced: {0}")]
    Broken(io::Error),
}

/// The tables of a snapshot, ready to be installed. Dropping them without an install removes them.
pub struct Built {
    fs: Arc<dyn FileSystem>,
    /// Stays open. Otherwise the install would read all pages again, before the allocator has released them.
    store: Mutex<Option<Box<dyn Store>>>,
    meta: Box<FlushMeta>,
    inventory: Inventory,
}

impl Built {
    fn take_store(&mut self) -> Option<Box<dyn Store>> {
        self.store.get_mut().take()
    }

    /// The snapshot's position.
    pub fn meta(&self) -> &FlushMeta {
        &self.meta
    }
}

impl Drop for Built {
    fn drop(&mut self) {
        let Some(store) = self.take_store() else { return };
        let dir = store.dir().to_owned();
        drop(store);
        // The next start removes any leftovers.
        let _ = self.fs.remove_dir_all(&dir);
    }
}

fn next_number(fs: &dyn FileSystem, dir: &Path) -> io::Result<u64> {
    let mut last = 0;
    for name in fs.names(dir)? {
        let name = name?;
        let name = name.to_string_lossy();
        let number = name.strip_prefix("state-");
        last = last.max(number.and_then(|n| n.parse().ok()).unwrap_or(0));
    }
    Ok(last + 1)
}

/// Removes directories of tables that a crash left, except the current one.
pub(super) fn remove_leftovers(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    let current = super::link(fs, dir)?;
    for name in fs.names(dir)? {
        let name = name?;
        let text = name.to_string_lossy();
        // Releases up to 0.4.0 build their tables under the second name.
        let ours = text.starts_with("state-") || text.starts_with("state.new-");
        if ours && name != current.as_os_str() {
            sometimes::INSTALL_INTERRUPTED.reach();
            fs.remove_dir_all(&dir.join(&name))?;
        }
    }
    Ok(())
}

pub(super) fn remove_finished(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    for name in fs.names(dir)? {
        let path = dir.join(name?);
        if path.extension().is_some_and(|extension| extension == "snapshot") {
            fs.remove_file(&path)?;
        }
    }
    Ok(())
}

/// Removes incomplete files that a crash left in `dir/snapshots`, to free disk space.
pub(super) fn sweep_snapshots(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    let dir = dir.join("snapshots");
    let names = match fs.names(&dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    for name in names {
        let path = dir.join(name?);
        if path.extension().is_some_and(|extension| extension == "tmp") {
            fs.remove_file(&path)?;
        }
    }
    Ok(())
}
