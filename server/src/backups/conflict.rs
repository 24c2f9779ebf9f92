//! Finds objects under this cluster's id that it has not written: those of its original, or of a copy.
//!
//! Invariant: a cluster that has found itself behind its own backups writes nothing beside them. It will soon
//! be further than those objects, so it remembers them in the file `DIR/node/backup-conflict`. The setting
//! `backup-conflict` passes that on to the next primary, but only for the destination of the schedule, and only
//! until that looks empty. Before cluster version 5, each server must find those objects itself.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_backup::{BackupError, Line, LineageError, Location, Point, Stored, short_id};
use quorate_cluster::node::ReadLevel;
use quorate_machine::versions::VERSION_5;
use quorate_machine::{BACKUP_CONFLICT, SystemCommand};
use quorate_ports::ErrorResponse;
use quorate_service::codec;
use quorate_storage::fence::NODE;
use quorate_storage::files;

use super::{Backups, failed, refused};
use crate::pipeline::deadline;

impl Backups {
    /// Fails if another cluster has written there under this id: the original of these disks, or a copy.
    pub(super) async fn check_not_behind(&self, location: &Location) -> Result<(), ErrorResponse> {
        let line = location.objects_of(self.node.cluster_id()).await.map_err(failed)?;
        let end = line.end().revision;
        let (known, version) = self.known_conflict()?;
        let is_foreign = self.is_foreign(&line, known).await?;
        if is_foreign == (known == 0) && version >= VERSION_5 {
            let value = if is_foreign { end } else { 0 }.to_string();
            self.node
                .run_system(&SystemCommand::Set { name: BACKUP_CONFLICT.to_owned(), value }, deadline())
                .await?;
        }
        if !is_foreign {
            return Ok(());
        }
        self.note_conflict(line.end()).await.map_err(BackupError::Local).map_err(failed)?;
        Err(self.conflict(location, end))
    }

    /// Notes foreign objects in the schedule's destination, if no setting can pass them on to this server.
    pub(super) async fn note_for_failover(&self, line: &Line) -> Result<(), ErrorResponse> {
        let (known, version) = self.known_conflict()?;
        if version < VERSION_5 && self.is_foreign(line, known).await? {
            self.note_conflict(line.end()).await.map_err(BackupError::Local).map_err(failed)?;
        }
        Ok(())
    }

    /// Like [`Self::check_not_behind`], for a requested backup. A restore would replay the original's archive
    /// on top of it.
    pub(super) async fn check_request_not_behind(&self, location: &Location) -> Result<(), ErrorResponse> {
        let (known, version) = self.known_conflict()?;
        let line = match location.objects_of(self.node.cluster_id()).await {
            // Unlike a schedule, a requested backup works without the permission to list.
            Err(_) if known == 0 => return Ok(()),
            listed => listed.map_err(failed)?,
        };
        if !self.is_foreign(&line, known).await? {
            return Ok(());
        }
        // Otherwise the schedule needs the file.
        if version >= VERSION_5 || self.schedule()?.is_none() {
            self.note_conflict(line.end()).await.map_err(BackupError::Local).map_err(failed)?;
        }
        Err(self.conflict(location, line.end().revision))
    }

    /// The setting, and the cluster version.
    fn known_conflict(&self) -> Result<(u64, u32), ErrorResponse> {
        Ok(self
            .pipeline
            .look(|reader| Ok((reader.settings()?.backup_conflict(), reader.versions().cluster)))?)
    }

    async fn is_foreign(&self, line: &Line, known: u64) -> Result<bool, ErrorResponse> {
        Ok(known > 0 && has_conflict_at(line, known)
            || self.has_noted_conflict(line).await
            || self.is_behind(line.end().revision).await?)
    }

    fn conflict(&self, location: &Location, end: u64) -> ErrorResponse {
        refused(format!(
            "{location} has revision {end} of this cluster, which these servers have not written. Either their disks \
             are old copies, or a copy writes there too. To get those writes, restore them. To go on without them, \
             choose another destination, or move the folders with the id {} away",
            short_id(self.node.cluster_id())
        ))
    }

    /// Whether the cluster, and not only this server, has not reached the revision.
    async fn is_behind(&self, revision: u64) -> Result<bool, ErrorResponse> {
        let lags = || self.pipeline.look(|reader| Ok(revision > reader.revision()));
        Ok(lags()? && self.node.read_point(ReadLevel::Linearizable, deadline()).await.is_ok() && lags()?)
    }

    fn conflict_file(&self) -> PathBuf {
        self.node.state().dir().join(NODE).join(BACKUP_CONFLICT)
    }

    async fn note_conflict(&self, object: Point) -> io::Result<()> {
        let _alone = self.noting.lock().await;
        let fs = Arc::clone(self.node.state().fs());
        let file = self.conflict_file();
        let write = move || files::write_with_parent(&*fs, &file, &codec::encode(&object));
        self.node.state().blocking().run(write).await.flatten()
    }

    /// Whether the object that the file names is still there.
    async fn has_noted_conflict(&self, line: &Line) -> bool {
        let fs = Arc::clone(self.node.state().fs());
        let file = self.conflict_file();
        let noted = self.node.state().blocking().run(move || fs.read(&file)).await.flatten();
        noted.is_ok_and(|noted| line.points().any(|object| codec::encode(&object) == noted))
    }

    /// Says why this cluster cannot have written all objects of its `line`.
    pub(super) async fn contradiction(&self, line: &Line) -> Result<Option<LineageError>, ErrorResponse> {
        let end = line.end().revision;
        if self.is_behind(end).await? {
            let evidence = format!("it has revision {end}, which this cluster has not reached");
            return Ok(Some(LineageError::Diverged { cluster: line.id.clone(), evidence }));
        }
        Ok(line.check_one_history().err())
    }
}

/// Whether the line has the foreign object with this revision, or a scheduled one that may have replaced it.
/// A later requested backup can be this cluster's own, in another location.
fn has_conflict_at(line: &Line, revision: u64) -> bool {
    let mut backups = line.backups.iter().map(Stored::manifest);
    backups.any(|backup| backup.revision == revision || backup.revision > revision && backup.run.is_some())
        || line.parts.iter().any(|part| part.last >= revision)
}
