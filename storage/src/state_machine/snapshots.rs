//! Reads the rows of a flush, and writes them to a snapshot file when a peer or a backup needs one.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_machine::versions::VERSION_6;

use super::install::remove_finished;
use super::{State, to_the_end};
use crate::fs::Part;
use crate::identity::Identity;
use crate::snapshot::{self, FlushedRows, OldRows};
use crate::store::FlushMeta;

/// The running or the last call of [`State::read_flushed`].
#[derive(Default)]
pub(super) struct Reading {
    pub(super) old_rows: Weak<OldRows>,
    /// How long the last one has made progress, until a flush has ended after it.
    pub(super) took: Duration,
}

/// Lets one snapshot at a time read the tables.
#[derive(Default)]
pub(super) struct Snapshots {
    /// Held while a snapshot reads the tables, and by an install.
    pub(super) reader: tokio::sync::Mutex<()>,
    reading: Mutex<Reading>,
}

impl State {
    /// Returns a snapshot file of the last flush: an existing one, or a new one.
    ///
    /// The file is written at disk speed, and slow peers read the file.
    ///
    /// # Errors
    /// Those of [`Self::read_flushed`]; `StorageFull` if the file would take the disk below its reserve.
    pub async fn snapshot_file(&self) -> io::Result<(PathBuf, FlushMeta)> {
        let state = self.clone();
        self.read_flushed(move |rows, meta| {
            let dir = state.snapshots_dir();
            let index = meta.applied.as_ref().map_or(0, |id| id.index);
            let path = dir.join(format!("{index:020}-{:020}.snapshot", meta.revision));
            let fs = &**state.fs();
            fs.create_dir_all(&dir)?;
            if fs.exists(&path)? {
                return Ok((path, meta));
            }
            remove_finished(fs, &dir)?;
            // A better size takes a pass over all rows.
            let estimate = state.read_sized(|_, size| size.snapshot_bytes())?;
            if state.check_room(2 * estimate).is_err() {
                state.check_room(snapshot::size(&*state.store()?)?)?;
            }
            snapshot::write_on(fs, &path, rows, &meta, state.id_for_snapshots()?.as_deref())?;
            Ok((path, meta))
        })
        .await
    }

    /// A restore from the file needs the cluster's id. A peer does not, so an unreadable identity is no failure.
    fn id_for_snapshots(&self) -> io::Result<Option<String>> {
        let is_finalized = self.read(|reader| reader.versions().cluster >= VERSION_6)?;
        if !is_finalized {
            return Ok(None);
        }
        let identity = Identity::read_on(&**self.fs(), self.dir()).ok().flatten();
        Ok(identity.map(|identity| identity.cluster_id))
    }

    /// Flushes, and runs `read` on the rows of that flush. It may block. Later flushes continue meanwhile, but an
    /// install and the next call wait for it.
    ///
    /// # Errors
    /// Those of [`Self::flush`] and of `read`. If the tables are damaged, [`Self::damage`] says so afterwards.
    pub async fn read_flushed<R: Send + 'static>(
        &self,
        read: impl FnOnce(FlushedRows, FlushMeta) -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let state = self.clone();
        to_the_end(async move {
            let _reader = state.shared.snapshots.reader.lock().await;
            let gate = state.shared.flushes.gate.lock().await;
            let meta = state.flush_gated().await?;
            let old_rows = Arc::new(OldRows::new(Arc::clone(state.fs()), state.snapshots_dir()));
            state.reading().old_rows = Arc::downgrade(&old_rows);
            let rows = FlushedRows::new(state.store()?, Arc::clone(&old_rows));
            drop(gate);
            state.fs().wait(Part::Tables).await;
            let result = state.blocking().run(move || read(rows, meta)).await?;
            *state.reading() = Reading { old_rows: Weak::new(), took: old_rows.reading_time() };
            result.inspect_err(|error| state.note_damage(error))
        })
        .await
    }

    /// Records an error of a read if it means that the tables are damaged.
    fn note_damage(&self, error: &io::Error) {
        if crate::files::is_damage(error)
            && self.shared.published.damage.send_replace(Some(error.to_string())).is_none()
        {
            tracing::error!(%error, "tables damaged, no snapshot can be written; fetching another server's copy");
        }
    }

    /// For how long a snapshot has made progress, and so has taken the disk from the flushes. It counts until a
    /// flush has ended after it.
    pub fn snapshot_time(&self) -> Duration {
        let reading = self.reading();
        reading.old_rows.upgrade().map_or(reading.took, |running| running.reading_time())
    }

    pub(super) fn reading(&self) -> MutexGuard<'_, Reading> {
        self.shared.snapshots.reading.lock()
    }
}
