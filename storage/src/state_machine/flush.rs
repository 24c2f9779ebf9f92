//! Flushes: writes the changed rows to the tables, after the log has synced their entries.
//!
//! A flush can take seconds, and commands must go on meanwhile. So it works in steps:
//!
//! 1. It freezes the changed rows, which takes constant time. They are the state at one revision.
//! 2. It syncs the log, so that a power cut cannot leave the tables ahead of it.
//! 3. It copies the frozen rows, a few thousand for each turn of the state's lock.
//! 4. It writes the copies and their position as one atomic batch, on a blocking thread.
//! 5. It marks the rows as clean, again in turns.
//!
//! For example, a counter is 5 at the freeze, and an add makes it 6 before step 3 has reached it. The add
//! then copies the 5 first. This flush writes 5, and the next one 6.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_machine::versions::VERSION_3;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{State, to_the_end};
use crate::identity::Identity;
use crate::rows::Changes;
use crate::sometimes;
use crate::store::{FlushMeta, Store};

/// Number of rows that a flush handles while the state is locked: a few milliseconds' work at most.
const STEP: usize = 4_096;

/// The changes that a flush has written.
enum Flushed {
    /// Those up to a checkpoint. There may be later ones.
    Checkpoint,
    All(FlushMeta),
}

/// Orders the flushes, and links them to apply.
#[derive(Default)]
pub(super) struct Flushes {
    /// Held by a flush, a build and an install.
    pub(super) gate: tokio::sync::Mutex<()>,
    pub(super) last: Mutex<FlushMeta>,
    /// The last flush is the next snapshot that openraft builds.
    offered: AtomicBool,
    /// Ends the wait of a flush for disk space.
    pub(super) is_closing: AtomicBool,
    /// Wakes the task that runs the flushes. Apply notifies it when many bytes are dirty.
    pub(super) wanted: Notify,
    /// Wakes apply after a flush, when there is room for dirty rows again.
    pub(super) room: Notify,
}

impl Flushes {
    pub(super) fn after(last: FlushMeta) -> Self {
        Self { last: Mutex::new(last), ..Self::default() }
    }
}

impl State {
    /// The position of the last flush.
    pub fn last_flush(&self) -> FlushMeta {
        self.shared.flushes.last.lock().clone()
    }

    /// The revision of the last flush.
    pub fn flushed_revision(&self) -> u64 {
        self.shared.flushes.last.lock().revision
    }

    /// Waits until a flush should run.
    pub async fn flush_wanted(&self) {
        // A notification may be older than the last flush.
        while !self.replica().is_ok_and(|replica| replica.wants_flush()) {
            self.shared.flushes.wanted.notified().await;
        }
    }

    /// Writes the dirty rows to disk as one atomic batch. Returns the position of the last flush.
    ///
    /// # Errors
    /// If the disk fails. The node must then stop.
    pub async fn flush(&self) -> io::Result<FlushMeta> {
        let state = self.clone();
        to_the_end(async move {
            let _gate = state.shared.flushes.gate.lock().await;
            state.flush_gated().await
        })
        .await
    }

    /// Flushes before openraft builds a snapshot, which is then this flush. Otherwise openraft would
    /// flush again, which costs the same even if few rows have changed meanwhile. For the same reason, the
    /// flush of a checkpoint leaves the later changes in memory.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub async fn flush_for_snapshot(&self) -> io::Result<()> {
        let state = self.clone();
        to_the_end(async move {
            let _gate = state.shared.flushes.gate.lock().await;
            state.flush_once().await
        })
        .await?;
        self.shared.flushes.offered.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The next snapshot for openraft: the flush of [`Self::flush_for_snapshot`], or a new one.
    pub(super) async fn next_snapshot(&self) -> io::Result<FlushMeta> {
        if self.shared.flushes.offered.swap(false, Ordering::Relaxed) {
            Ok(self.last_flush())
        } else {
            self.flush().await
        }
    }

    /// Flushes for the last time and closes the store. Drop all handles afterwards.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub async fn close(&self) -> io::Result<()> {
        self.shared.flushes.is_closing.store(true, Ordering::Relaxed);
        self.flush().await?;
        let store = self.store()?;
        self.blocking().run(move || store.settle()).await?
    }

    /// Returns some space of removed rows to the disk, if that is worth it and the tables are idle.
    /// Call it regularly. Returns whether there was work.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub async fn compact(&self) -> io::Result<bool> {
        if !self.replica()?.rows().store().wants_compaction() {
            return Ok(false);
        }
        let state = self.clone();
        to_the_end(async move {
            let Ok(_gate) = state.shared.flushes.gate.try_lock() else { return Ok(false) };
            let store = state.store()?;
            let fs = Arc::clone(state.fs());
            // If the free space is unknown, the compaction waits.
            state.run(move || store.compact(fs.free_bytes(store.dir()).unwrap_or(0))).await.map(|()| true)
        })
        .await
    }

    /// Like [`Self::flush`], for callers that hold the `gate`.
    pub(super) async fn flush_gated(&self) -> io::Result<FlushMeta> {
        loop {
            if let Flushed::All(meta) = self.flush_once().await? {
                return Ok(meta);
            }
        }
    }

    /// Writes the rows as of a checkpoint if one is waiting, and otherwise all rows.
    async fn flush_once(&self) -> io::Result<Flushed> {
        assert!(self.shared.flushes.gate.try_lock().is_err(), "a flush runs without the gate");
        let last = self.last_flush();
        let (held, meta, store) = {
            let mut replica = self.replica()?;
            let store = replica.rows().store().handle();
            match replica.take_held() {
                Some(held) => (true, held, store),
                None if replica.applied() == last.applied.as_ref() => return Ok(Flushed::All(last)),
                None if replica.rows().is_frozen() => {
                    // The first error decides the exit code, even if only a backup has seen it.
                    store.check_writable()?;
                    let text = "an earlier flush failed; restart the server to replay the log";
                    return Err(io::Error::other(text));
                }
                None => (false, replica.freeze()?, store),
            }
        };
        let meta = self.write_frozen(meta, store).await?;
        Ok(if held { Flushed::Checkpoint } else { Flushed::All(meta) })
    }

    async fn write_frozen(&self, mut meta: FlushMeta, store: Box<dyn Store>) -> io::Result<FlushMeta> {
        let begun = Instant::now();
        // Safety: the log on disk must contain all entries that the flush covers.
        meta.mark = self.shared.log.sync().await?;
        assert!(meta.mark.end <= self.shared.log.synced().end, "a flush is ahead of the log on disk");
        assert!(
            !meta.applied.is_some_and(|id| self.shared.log.awaits_sync(id)),
            "a flush has entries that are not synced"
        );
        assert!(meta.applied >= self.last_flush().applied, "a flush is older than the last one");
        while !self.replica()?.rows_mut().copy_frozen(STEP) {
            tokio::task::yield_now().await;
        }
        let changes = self.replica()?.rows_mut().take_frozen();
        let changes = self.save_old_rows(changes).await?;
        let mut changes = self.await_room(changes).await?;
        let dir = self.shared.dir.clone();
        let version = self.read(|reader| reader.versions().cluster)?;
        let fs = Arc::clone(self.fs());
        let writing = move || {
            if version >= VERSION_3 && !store.separates_values() {
                Identity::raise_format(&*fs, &dir)?;
                store.separate_values()?;
            }
            store.flush(&mut changes.sorted(), &meta).map(|()| meta)
        };
        let meta = self.run(writing).await?;
        sometimes::FLUSH.reach();
        let time = begun.elapsed();
        self.shared.meters.flush_ms.store(time.as_millis() as u64, Ordering::Relaxed);
        self.shared.log.report(|observer| observer.flushed(time));
        while !self.replica()?.rows_mut().release_frozen(STEP) {
            tokio::task::yield_now().await;
        }
        *self.shared.flushes.last.lock() = meta.clone();
        self.reading().took = Duration::ZERO;
        self.shared.flushes.room.notify_waiters();
        Ok(meta)
    }

    /// Keeps the rows that a running snapshot still needs, before the `changes` replace them.
    async fn save_old_rows(&self, mut changes: Changes) -> io::Result<Changes> {
        let Some(old_rows) = self.reading().old_rows.upgrade() else { return Ok(changes) };
        let store = self.store()?;
        let reserve = self.reserve();
        self.run_now(move || {
            old_rows.save(&*store, changes.sorted().map(|(key, _)| key), reserve);
            Ok(changes)
        })
        .await
    }
}
