//! Deletes the scheduled backups that have expired, and the archive before the others.

use quorate_backup::{Archive, Location};
use quorate_machine::backups::Schedule;

use super::conflict::Occasion;
use super::error::{Error, Result};
use super::{Backups, list};

/// A run gives up after this many backups that it cannot delete. The credentials may allow no deletion at all.
const MAX_FAILURES: usize = 16;

impl Backups {
    /// Call this at the end of the run `own`. It only deletes runs before the newest complete one up to `own`,
    /// so even a server that has lost its run without noticing cannot delete the newest verified backup.
    pub(super) async fn prune(&self, destination: &Location, own: u64, schedule: &Schedule) -> Result<()> {
        let cluster_id = self.node.cluster_id();
        let listing = list(destination, self.depth_for(destination)).await?;
        let Some(line) = listing.line(cluster_id) else { return Ok(()) };
        self.check_line(destination, line, Occasion::Schedule).await?;
        if let Some(cause) = self.contradiction(line).await? {
            return Err(Error::Location(destination.explain(cause)));
        }
        let has_failed = !self.pipeline.read_state(|reader| reader.backup_run())?.is_done;
        if has_failed && line.backups.iter().any(|backup| backup.manifest().run >= Some(own)) {
            // An exact copy may have written it.
            return Ok(());
        }
        let scheduled = Vec::from_iter(line.backups.iter().filter_map(|backup| {
            let entry = backup.entry()?;
            Some((entry.run_of(cluster_id).filter(|run| *run <= own)?, backup.manifest(), entry))
        }));
        let Some(newest) = scheduled.iter().map(|(run, ..)| *run).max() else { return Ok(()) };
        let times = scheduled.iter().map(|(run, manifest, _)| (*run, manifest.time_ms)).collect();
        let runs = match self.pipeline.read_state(|reader| reader.archive_destination())? {
            Some(_) => schedule.keep.select_for_archive(times),
            None => schedule.keep.select(times),
        };
        let (kept, expired): (Vec<_>, Vec<_>) =
            scheduled.into_iter().partition(|(run, ..)| runs.contains(run));
        // The previous holder may still be writing its manifest.
        let abandoned = line
            .incomplete
            .iter()
            .filter(|entry| entry.run_of(cluster_id).is_some_and(|run| run < newest.saturating_sub(1)));
        let deleted = Vec::from_iter(expired.iter().map(|(.., entry)| entry).chain(abandoned));
        let mut failures = 0;
        for entry in deleted {
            self.check_holds(Some(own)).await?;
            if self.schedule()?.as_ref() != Some(schedule) {
                return Ok(());
            }
            match entry.delete().await {
                Ok(()) => tracing::info!(location = %entry.location(), "backup deleted"),
                Err(error) if failures == MAX_FAILURES => return Err(Error::Location(error)),
                Err(error) => {
                    failures += 1;
                    tracing::warn!(%error, "old backups not deleted");
                }
            }
        }
        if let Some((_, error)) = line.unreadable.iter().find(|(entry, _)| entry.run_of(cluster_id).is_some())
        {
            // It may need any part of the archive.
            tracing::warn!(%error, "unreadable backup kept");
            return Ok(());
        }
        let oldest = kept.iter().map(|(_, manifest, _)| manifest.revision).min();
        // The writer of a part after the archive's end has yet to read it back.
        let recorded =
            self.pipeline.read_state(|reader| reader.archive_end())?.map_or(u64::MAX, |end| end.revision);
        let through = oldest.unwrap_or(0).min(recorded);
        let parts = Archive::new(destination, cluster_id).prune(through).await?;
        if parts > 0 {
            tracing::info!(parts, "old parts of the archive deleted");
        }
        Ok(())
    }
}
