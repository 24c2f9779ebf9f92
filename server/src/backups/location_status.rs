//! Checks what a restore would give now. The cluster's own records only say what it has written.

use std::time::Duration;

use quorate_backup::{BackupError, Depth, Line, LineageError, Listing, Location, ManifestCache, short_id};
use tokio::time::{Instant, sleep};

use super::error::{Error, Result};
use super::{Backups, POLL, PROBE_LIMIT, limited};

/// The time between two checks, unless the backups or their schedule change.
pub(super) const PERIOD: Duration = Duration::from_secs(60);

/// The result of a check.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocationStatus {
    /// Why a restore would not give all that this cluster has backed up.
    pub(crate) error: Option<String>,
    /// Whether another cluster, or a copy of this one, writes to the location.
    pub(crate) has_rival: bool,
    /// The time of the newest state that can be restored; 0 if there is none. `None` without a location.
    restorable_ms: Option<u64>,
    /// The location, if the checks have seen all its objects, and found no rival.
    cleared: Option<String>,
    /// This cluster's last run, if the archive has a gap after the newest backup in the location of that run.
    gap_after: Option<u64>,
}

impl LocationStatus {
    fn failed(error: String) -> Self {
        Self { error: Some(error), restorable_ms: Some(0), ..Self::default() }
    }
}

impl Backups {
    pub(crate) fn last_location_status(&self) -> LocationStatus {
        self.location_status.borrow().clone()
    }

    /// How much of a location a check must list. A restore lists all of it, so an old conflict blocks it too.
    /// But a new conflict is always among the recent objects.
    pub(super) fn depth_for(&self, location: &Location) -> Depth {
        if self.location_status.borrow().cleared == Some(location.to_string()) {
            Depth::Recent
        } else {
            Depth::All
        }
    }

    /// How far back a restore would go now; `None` without a location.
    pub(crate) fn restore_age_ms(&self) -> Result<Option<u64>> {
        let LocationStatus { error, restorable_ms, .. } = self.last_location_status();
        let Some(time) = restorable_ms else { return Ok(None) };
        // An intact archive has grown since the check.
        let archived = if error.is_none() && time > 0 { self.archive_age_ms()? } else { None };
        Ok(Some(archived.unwrap_or_else(|| self.node.wall().abs_diff(time))))
    }

    pub(super) async fn follow_location(&self) {
        let mut checked = None;
        let mut cache = ManifestCache::default();
        let mut due = Instant::now();
        loop {
            sleep(POLL).await;
            let inputs = self
                .pipeline
                .read_state(|reader| Ok((reader.settings()?.revision, reader.last_backup()?)))
                .ok();
            if self.node.is_in_sync() && (inputs != checked || Instant::now() >= due) {
                let status = self.check_within(PERIOD, &mut cache).await;
                self.gap_after.send_replace(status.gap_after);
                checked = inputs;
                due = Instant::now() + PERIOD;
            }
        }
    }

    /// Checks the location of `--restore-from`, or else that of the schedule.
    pub(crate) async fn check_restore(&self) -> LocationStatus {
        self.check_within(PROBE_LIMIT, &mut ManifestCache::default()).await
    }

    /// `limit` is the time limit for a listing.
    async fn check_within(&self, limit: Duration, cache: &mut ManifestCache) -> LocationStatus {
        let failure = |error: Error| LocationStatus::failed(error.to_string());
        let begun = Instant::now();
        let mut status = self.judge(limit, cache).await.unwrap_or_else(failure);
        // The primary may have replaced a backup during the listing.
        if status.error.is_some() && begun.elapsed() < PROBE_LIMIT / 2 {
            status = self.judge(limit, cache).await.unwrap_or_else(failure);
        }
        if !self.location_status.send_replace(status.clone()).has_rival && status.has_rival {
            tracing::error!(error = status.error, "another cluster writes to the backup location");
        }
        status
    }

    async fn judge(&self, limit: Duration, cache: &mut ManifestCache) -> Result<LocationStatus> {
        let scheduled = self.schedule()?.map(|schedule| schedule.to);
        // A witness writes no backups, but as an empty peer it must read them.
        let own = if self.node.is_witness() { None } else { scheduled.as_ref() };
        let from = self.restore_from.as_ref().or(own);
        let Some(from) = from else { return Ok(LocationStatus::default()) };
        let location = self.open(from).await?;
        let expected = self.backed_up_revision()?;
        let run = self.pipeline.read_state(|reader| reader.backup_run())?;
        let reading = location.listing_with(self.depth_for(&location), cache);
        let listing = match limited(limit, &location, reading).await? {
            // Peers wait for a missing directory, but the schedule creates it.
            Err(BackupError::Missing(_)) if location.dir().is_none() || self.restore_from.is_none() => {
                Listing::default()
            }
            listed => listed?,
        };
        *cache = ManifestCache::of(&listing);
        let own = listing.line(self.node.cluster_id());
        let is_destination = scheduled.as_ref().is_some_and(|to| location.is_named_by(to));
        if let Some(own) = own
            && is_destination
        {
            let checked = if self.has_foreign_object(own).await? {
                Err(self.conflict(&location, own.end().revision))
            } else {
                self.check_history(&location, own.scheduled_end()).await
            };
            if let Err(error) = checked {
                return Ok(LocationStatus { has_rival: true, ..LocationStatus::failed(error.to_string()) });
            }
        }
        let contradiction = match own {
            Some(own) => self.contradiction(own).await?,
            None => None,
        };
        let lineage = match contradiction.map_or_else(|| listing.lineage(), Err) {
            Err(cause @ (LineageError::Rivals(_) | LineageError::Diverged { .. })) => {
                return Ok(LocationStatus {
                    has_rival: true,
                    ..LocationStatus::failed(location.explain(cause).to_string())
                });
            }
            lineage => lineage.ok(),
        };
        let head = lineage.as_ref().map(|lineage| lineage.head);
        if let Some(head) = head.filter(|head| head.id != short_id(self.node.cluster_id()))
            && (expected.is_some() || !self.continues(head)?)
        {
            let error = format!("{location} would restore cluster {}, not this one", head.title());
            let has_rival = own.is_some_and(Line::has_data);
            return Ok(LocationStatus { has_rival, ..LocationStatus::failed(error) });
        }
        let restorable = head.and_then(|head| head.spans().pop()).map(|span| span.to).unwrap_or_default();
        let error = expected.and_then(|expected| shortfall(&location, head, expected, scheduled.as_deref()));
        let cleared = Some(location.to_string());
        let has_gap = own.is_some_and(|own| matches!(own.newest(), Err(LineageError::Gap(_))));
        let gap_after = (has_gap && is_destination && run.is_done).then_some(run.number);
        let ignored = listing.warning();
        Ok(LocationStatus {
            has_rival: ignored.is_some(),
            error: error.or(ignored).or(listing.unread_epoch.as_ref().map(ToString::to_string)),
            restorable_ms: Some(restorable.time_ms),
            cleared,
            gap_after,
        })
    }

    /// Whether this cluster was restored from that line.
    fn continues(&self, line: &Line) -> Result<bool> {
        let parent = self.ancestry()?.and_then(|ancestry| Some(ancestry.parent?.cluster_id));
        let original = self.provenance()?.fork.map(|fork| fork.original).or(parent);
        Ok(original.is_some_and(|original| short_id(&original) == line.id))
    }

    /// The revision up to which the schedule has written everything; `None` before the first backup.
    pub(super) fn backed_up_revision(&self) -> Result<Option<u64>> {
        Ok(self.pipeline.read_state(|reader| {
            let Some(last) = reader.last_backup()? else { return Ok(None) };
            let run = reader.backup_run()?;
            // After a gap, the archive's end counts only when the next backup is done.
            let archived = if run.is_done && run.begun > 0 {
                reader.archive_end()?.map(|end| end.revision)
            } else {
                None
            };
            // A requested backup may be anywhere.
            Ok(archived.max(last.run.map(|_| last.revision)).or((run.is_done || run.number > 1).then_some(0)))
        })?)
    }
}

/// Says why this cluster's line cannot be restored up to the `expected` revision.
fn shortfall(
    location: &Location,
    own: Option<&Line>,
    expected: u64,
    scheduled: Option<&str>,
) -> Option<String> {
    let lack = match own.map(Line::newest) {
        Some(Ok(newest)) if newest.revision >= expected => return None,
        Some(Ok(newest)) => {
            format!("{location} ends at revision {}, but {expected} was backed up", newest.revision)
        }
        Some(Err(cause)) => location.explain(cause).to_string(),
        None => format!("{location} has no backup of this cluster"),
    };
    Some(match scheduled.filter(|to| !location.is_named_by(to)) {
        Some(to) => format!("{lack}; the schedule writes to {to}"),
        None => lack,
    })
}
