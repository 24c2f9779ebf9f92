//! Finds objects under this cluster's id that it has not written: those of its original, or of a copy.
//!
//! Invariant: a cluster that has found itself behind its own backups writes nothing beside them. It will soon have
//! overtaken them, so it names the newest one in the setting `backup-conflict`. The rule of one writer
//! (`writer.rs`) cannot replace that: it needs a schedule, and an epoch that names the last writer.

use std::io;
use std::sync::Arc;

use quorate_backup::{BackupError, Line, LineageError, Location, Point, short_id};
use quorate_cluster::node::ReadLevel;
use quorate_machine::{BACKUP_CONFLICT, SystemCommand};
use quorate_service::codec;
use quorate_storage::fence::NODE;

use super::Backups;
use super::error::{Error, Result};
use crate::pipeline::deadline;

/// How many objects the setting or the file holds.
const MAX_CONFLICTS: usize = 64;

/// Why the server uses a location.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    Schedule,
    Request,
}

impl Backups {
    /// Fails if another cluster has written there under this id: the original of these disks, or a copy.
    pub(super) async fn check_not_behind(&self, location: &Location, occasion: Occasion) -> Result<()> {
        let line = location.objects_of(self.node.cluster_id()).await?;
        self.check_line(location, &line, occasion).await
    }

    /// Like [`Self::check_not_behind`], for objects that are already listed.
    pub(super) async fn check_line(
        &self,
        location: &Location,
        line: &Line,
        occasion: Occasion,
    ) -> Result<()> {
        let end = line.end().revision;
        if self.has_foreign_object(line).await?
            || occasion == Occasion::Request && self.has_foreign_run(line).await?
        {
            return Err(self.conflict(location, end));
        }
        self.check_history(location, line.scheduled_end()).await?;
        let own = self.pipeline.read_state(|reader| reader.last_backup())?.map(|last| last.time);
        if let Some((_, error)) = line.unread_end().filter(|(time, _)| Some(*time) != own) {
            return Err(Error::Conflict(format!(
                "the newest backup may be further than this cluster, and cannot be read: {error}. If it stays \
                 unreadable, move it away"
            )));
        }
        // A requested backup must also work on a survivor that lags.
        if occasion == Occasion::Schedule && self.lags(end)? {
            return Err(Error::Conflict(format!(
                "{location} has revision {end}, which this server lacks, and no majority confirms that the \
                 cluster has written it"
            )));
        }
        Ok(())
    }

    /// Whether the line lies beyond this cluster, or has an object that once did.
    pub(super) async fn has_foreign_object(&self, line: &Line) -> Result<bool> {
        let _alone = self.noting.lock().await;
        let shared = self.pipeline.read_state(|reader| reader.settings())?.backup_conflicts();
        let state = self.node.state();
        // Release 0.5.0 has noted them in a file until `finalize`.
        let path = state.dir().join(NODE).join(BACKUP_CONFLICT);
        let fs = Arc::clone(state.fs());
        let stored: Vec<Point> = match state.blocking().run(move || fs.read(&path)).await.flatten() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => codec::decode(&read.map_err(BackupError::Local)?).unwrap_or_default(),
        };
        let noted = shared.into_iter().map(|(revision, time_ms)| Point { revision, time_ms }).chain(stored);
        let (here, elsewhere): (Vec<_>, Vec<_>) = noted.partition(|it| line.points().any(|own| own == *it));
        let end = line.end();
        let is_foreign = !here.is_empty() || self.is_behind(end.revision).await?;
        // The writer of a noted object may still run, and prune it.
        if !is_foreign || here.contains(&end) {
            return Ok(is_foreign);
        }
        let objects = Vec::from_iter([end].into_iter().chain(elsewhere).take(MAX_CONFLICTS));
        let texts = Vec::from_iter(objects.iter().map(|it| format!("{}@{}", it.revision, it.time_ms)));
        let command = SystemCommand::Set { name: BACKUP_CONFLICT.to_owned(), value: texts.join(",") };
        self.node.run_system(&command, deadline()).await?;
        Ok(true)
    }

    pub(super) fn conflict(&self, location: &Location, end: u64) -> Error {
        Error::Conflict(format!(
            "{location} has revision {end} of this cluster, which these servers have not written. Either their disks \
             are old copies, or a copy writes there too. To get those writes, restore them. To go on without them, \
             choose another location, or move the folders with the id {} away",
            short_id(self.node.cluster_id())
        ))
    }

    /// Whether the cluster, and not only this server, has not reached the revision.
    async fn is_behind(&self, revision: u64) -> Result<bool> {
        self.holds_for_cluster(|| self.lags(revision)).await
    }

    /// Whether the line has a run that the cluster has not begun. Old disks may have overtaken its revision
    /// unseen. A scheduled backup would show the contradiction, but a requested one has no number.
    async fn has_foreign_run(&self, line: &Line) -> Result<bool> {
        let newest = line.backups.iter().filter_map(|backup| backup.manifest().run).max();
        let is_unknown = || self.pipeline.read_state(|reader| Ok(newest > Some(reader.backup_run()?.number)));
        self.holds_for_cluster(|| Ok(is_unknown()?)).await
    }

    /// Whether a condition on this server's state still holds when the server has caught up with a majority.
    async fn holds_for_cluster(&self, condition: impl Fn() -> Result<bool>) -> Result<bool> {
        Ok(condition()?
            && self.node.read_point(ReadLevel::Linearizable, deadline()).await.is_ok()
            && condition()?)
    }

    fn lags(&self, revision: u64) -> Result<bool> {
        Ok(self.pipeline.read_state(|reader| Ok(revision > reader.revision()))?)
    }

    /// Says why this cluster cannot have written all objects of its `line`.
    pub(super) async fn contradiction(&self, line: &Line) -> Result<Option<LineageError>> {
        let end = line.end().revision;
        if self.is_behind(end).await? {
            let evidence = format!("it has revision {end}, which this cluster has not reached");
            return Ok(Some(LineageError::Diverged { cluster: line.id.clone(), evidence }));
        }
        Ok(line.check_one_history().err())
    }
}
