//! Finds objects under this cluster's id that it has not written: those of its original, or of a copy.
//!
//! Invariant: a cluster that has found itself behind its own backups writes nothing beside them. It will soon
//! be further than those objects, so it remembers the newest one: in the file `DIR/node/backup-conflict`, and
//! from cluster version 5 on also in the setting `backup-conflict`. Before that, each server must find it itself.
//!
//! A location that lacks the object may only be unmounted, so that clears neither the file nor the setting.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_backup::{BackupError, Line, LineageError, Location, Point, short_id};
use quorate_cluster::node::ReadLevel;
use quorate_machine::versions::VERSION_5;
use quorate_machine::{BACKUP_CONFLICT, SystemCommand};
use quorate_ports::ErrorResponse;
use quorate_service::codec;
use quorate_storage::fence::NODE;
use quorate_storage::files;

use super::{Backups, failed, refused};
use crate::pipeline::deadline;

/// How many conflicts the file and the setting each hold. A further one replaces the oldest.
const MAX_CONFLICTS: usize = 64;

/// Why the server uses a location.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    Schedule,
    Request,
}

impl Backups {
    /// Fails if another cluster has written there under this id: the original of these disks, or a copy.
    pub(super) async fn check_not_behind(
        &self,
        location: &Location,
        occasion: Occasion,
    ) -> Result<(), ErrorResponse> {
        let line = location.objects_of(self.node.cluster_id()).await.map_err(failed)?;
        self.check_line(location, &line, occasion).await
    }

    /// Like [`Self::check_not_behind`], for objects that are already listed.
    pub(super) async fn check_line(
        &self,
        location: &Location,
        line: &Line,
        occasion: Occasion,
    ) -> Result<(), ErrorResponse> {
        let end = line.end().revision;
        if self.find_conflict(line, occasion).await?
            || occasion == Occasion::Request && self.has_foreign_run(line).await?
        {
            return Err(self.conflict(location, end));
        }
        self.check_history(location, line.scheduled_end()).await?;
        let own = self.pipeline.look(|reader| reader.last_backup())?.map(|last| last.time);
        if let Some((_, error)) = line.unread_end().filter(|(time, _)| Some(*time) != own) {
            return Err(refused(format!(
                "the newest backup may be further than this cluster, and cannot be read: {error}. If it stays \
                 unreadable, move it away"
            )));
        }
        // A requested backup must also work on a survivor that lags.
        if occasion == Occasion::Schedule && self.lags(end)? {
            return Err(refused(format!(
                "{location} has revision {end}, which this server lacks, and no majority confirms that the \
                 cluster has written it"
            )));
        }
        Ok(())
    }

    /// Notes foreign objects in the schedule's destination. The cluster may overtake them before a write is due.
    pub(super) async fn note_for_failover(&self, line: &Line) -> Result<(), ErrorResponse> {
        self.find_conflict(line, Occasion::Schedule).await.map(drop)
    }

    /// The foreign objects that the setting names.
    pub(super) fn shared_conflicts(&self) -> Result<Vec<Point>, ErrorResponse> {
        let objects = self.pipeline.look(|reader| reader.settings())?.backup_conflicts();
        Ok(objects.into_iter().map(|(revision, time_ms)| Point { revision, time_ms }).collect())
    }

    /// Returns whether the line has a foreign object, and remembers that.
    async fn find_conflict(&self, line: &Line, occasion: Occasion) -> Result<bool, ErrorResponse> {
        let is_behind = self.is_behind(line.end().revision).await?;
        let noted = self.update_notes(line, is_behind).await;
        let shared = self.shared_conflicts()?;
        let is_shared = shared.iter().any(|object| line.has_history_of(*object));
        let is_foreign = is_behind || is_shared || noted.map_err(BackupError::Local).map_err(failed)?;
        if !is_foreign {
            return Ok(false);
        }
        self.conflicts_found.fetch_add(1, Ordering::Relaxed);
        // Otherwise the schedule may have later backups elsewhere, which do not name the object.
        let may_share = is_behind || occasion == Occasion::Schedule;
        if may_share
            && !is_shared
            && let Err(problem) = self.share(with_newest(shared, line.end())).await
        {
            tracing::warn!(error = problem.detail(), "backup conflict not replicated");
        }
        Ok(true)
    }

    async fn share(&self, objects: Vec<Point>) -> Result<(), ErrorResponse> {
        if self.pipeline.look(|reader| Ok(reader.versions().cluster))? < VERSION_5 {
            return Ok(());
        }
        let texts = Vec::from_iter(objects.iter().map(|it| format!("{}@{}", it.revision, it.time_ms)));
        let command = SystemCommand::Set { name: BACKUP_CONFLICT.to_owned(), value: texts.join(",") };
        Ok(self.node.run_system(&command, deadline()).await?)
    }

    /// Returns whether the file names an object of the line. Notes the end of a foreign line in that object's
    /// place, because its writer may still run, and prune.
    async fn update_notes(&self, line: &Line, is_behind: bool) -> io::Result<bool> {
        let _alone = self.noting.lock().await;
        let fs = Arc::clone(self.node.state().fs());
        let file = self.node.state().dir().join(NODE).join(BACKUP_CONFLICT);
        let points = Vec::from_iter(line.points());
        let end = line.end();
        let update = move || -> io::Result<bool> {
            let noted: Vec<Point> = match fs.read(&file) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                read => codec::decode(&read?).unwrap_or_default(),
            };
            let (here, elsewhere): (Vec<Point>, Vec<Point>) =
                noted.into_iter().partition(|object| points.contains(object));
            let is_noted = !here.is_empty();
            if (is_behind || is_noted)
                && !here.contains(&end)
                && let Err(error) =
                    files::write_with_parent(&*fs, &file, &codec::encode(&with_newest(elsewhere, end)))
            {
                tracing::warn!(%error, "backup conflict not stored");
            }
            Ok(is_noted)
        };
        self.node.state().blocking().run(update).await.flatten()
    }

    pub(super) fn conflict(&self, location: &Location, end: u64) -> ErrorResponse {
        refused(format!(
            "{location} has revision {end} of this cluster, which these servers have not written. Either their disks \
             are old copies, or a copy writes there too. To get those writes, restore them. To go on without them, \
             choose another destination, or move the folders with the id {} away",
            short_id(self.node.cluster_id())
        ))
    }

    /// Whether the cluster, and not only this server, has not reached the revision.
    async fn is_behind(&self, revision: u64) -> Result<bool, ErrorResponse> {
        self.holds_for_cluster(|| self.lags(revision)).await
    }

    /// Whether the line has a run that the cluster has not begun. Old disks may have overtaken its revision
    /// unseen. A scheduled backup would show the contradiction, but a requested one has no number.
    async fn has_foreign_run(&self, line: &Line) -> Result<bool, ErrorResponse> {
        let newest = line.backups.iter().filter_map(|backup| backup.manifest().run).max();
        let is_unknown = || self.pipeline.look(|reader| Ok(newest > Some(reader.backup_run()?.number)));
        self.holds_for_cluster(|| Ok(is_unknown()?)).await
    }

    /// Whether a condition on this server's state still holds when the server has caught up with a majority.
    async fn holds_for_cluster(
        &self,
        condition: impl Fn() -> Result<bool, ErrorResponse>,
    ) -> Result<bool, ErrorResponse> {
        Ok(condition()?
            && self.node.read_point(ReadLevel::Linearizable, deadline()).await.is_ok()
            && condition()?)
    }

    fn lags(&self, revision: u64) -> Result<bool, ErrorResponse> {
        Ok(self.pipeline.look(|reader| Ok(revision > reader.revision()))?)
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

fn with_newest(mut objects: Vec<Point>, newest: Point) -> Vec<Point> {
    objects.push(newest);
    objects.split_off(objects.len().saturating_sub(MAX_CONFLICTS))
}
