//! The *line* of one cluster: all that it has written to a location. Nothing here does I/O.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::archive::Part;
use crate::catalog::{Entry, Stored};
use crate::error::{BackupError, LineageError};
use crate::format::{Ancestry, Point, Takeover};

/// Concurrent entries get their times shortly before their places in the log.
const TIME_TOLERANCE_MS: u64 = 1_000;

/// The objects of one cluster.
#[derive(Default)]
pub struct Line {
    /// The beginning of the cluster's id.
    pub id: String,
    /// The backups with an intact manifest, by revision.
    pub backups: Vec<Stored>,
    /// The backups without a manifest.
    pub incomplete: Vec<Entry>,
    /// The backups whose manifest is damaged or cannot be read.
    pub unreadable: Vec<(Entry, BackupError)>,
    /// The parts of its archive, in order.
    pub parts: Vec<Part>,
    /// Two parts that have different entries for one revision.
    pub(crate) conflict: Option<[Part; 2]>,
    /// Its record, if it has replaced another cluster.
    pub takeover: Option<Takeover>,
}

/// Revisions that can all be restored: a backup, and the archive that follows it without a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Span {
    /// The backup.
    pub from: Point,
    /// The end of the archive, or its next gap.
    pub to: Point,
}

impl Point {
    /// The point of a backup.
    pub fn of(backup: &Stored) -> Self {
        Self { revision: backup.manifest().revision, time_ms: backup.manifest().time_ms }
    }

    /// The end of a part.
    pub fn after(part: &Part) -> Self {
        Self { revision: part.last, time_ms: part.time_ms }
    }
}

impl Line {
    /// The whole id of the cluster, if a backup or its record has it.
    pub fn cluster_id(&self) -> &str {
        let recorded = self.takeover.as_ref().map_or(&self.id, |takeover| &takeover.successor.cluster_id);
        self.backups.last().map_or(recorded, |backup| &backup.manifest().cluster_id)
    }

    /// The cluster's id and name, for people.
    pub fn title(&self) -> String {
        match self.backups.last().and_then(Stored::cluster_name) {
            Some(name) => format!("{} ({})", self.id, name.escape_debug()),
            None => self.id.clone(),
        }
    }

    /// Where the cluster came from, if an object says so.
    pub fn ancestry(&self) -> Option<&Ancestry> {
        let recorded = self.takeover.as_ref().map(|takeover| &takeover.ancestry);
        recorded.or_else(|| self.backups.iter().rev().find_map(Stored::ancestry))
    }

    /// Whether an object may hold writes of the cluster.
    pub fn has_data(&self) -> bool {
        !(self.backups.is_empty() && self.unreadable.is_empty() && self.parts.is_empty())
    }

    /// The size of its complete backups and of its archive.
    pub fn bytes(&self) -> u64 {
        let backups = self.backups.iter().map(|backup| backup.describe().bytes);
        backups.chain(self.parts.iter().map(|part| part.bytes)).sum()
    }

    /// The points of all its objects.
    pub fn points(&self) -> impl Iterator<Item = Point> {
        self.backups.iter().map(Point::of).chain(self.parts.iter().map(Point::after))
    }

    /// The point of its oldest object.
    pub fn start(&self) -> Point {
        self.points().min().unwrap_or_default()
    }

    /// The point of its newest object, even beyond a gap.
    pub fn end(&self) -> Point {
        self.points().max().unwrap_or_default()
    }

    /// The last revision that the schedule has written, in a backup or in the archive.
    pub fn scheduled_end(&self) -> Option<u64> {
        let scheduled = self.backups.iter().map(Stored::manifest).filter(|manifest| manifest.run.is_some());
        scheduled.map(|manifest| manifest.revision).chain(self.parts.iter().map(|part| part.last)).max()
    }

    /// The time and the error of a backup that may lie beyond [`Self::end`], if a later read may succeed.
    pub fn unread_end(&self) -> Option<(u64, &BackupError)> {
        let (entry, error) = self.unreadable.iter().rfind(|(entry, error)| {
            matches!(error, BackupError::Store { .. })
                && !error.is_in_cold_storage()
                && self.backups.last().is_none_or(|last| entry.may_follow(last))
        })?;
        Some((entry.name.time_ms, error))
    }

    /// Checks that [`Self::end`] is not too early because a read has failed.
    ///
    /// # Errors
    /// [`LineageError::Unreadable`].
    pub fn check_end_known(&self) -> Result<(), LineageError> {
        match self.unread_end() {
            Some((time_ms, error)) if self.parts.iter().all(|part| part.time_ms < time_ms) => {
                Err(LineageError::Unreadable(format!("{error}. If it stays unreadable, move it away")))
            }
            _ => Ok(()),
        }
    }

    /// What can be restored, oldest first.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for from in self.backups.iter().map(Point::of) {
            if spans.last().is_none_or(|span| span.to.revision < from.revision) {
                let to = Part::chain(&self.parts, from.revision).last().map_or(from, Point::after);
                spans.push(Span { from, to });
            }
        }
        spans
    }

    /// The backups from which the archive leads to `revision`, the nearest first.
    pub fn bases(&self, revision: u64) -> Vec<&Stored> {
        let span = self.spans().into_iter().find(|span| span.to.revision >= revision);
        let leads_there = |backup: &&Stored| {
            span.is_some_and(|span| (span.from.revision..=revision).contains(&backup.manifest().revision))
        };
        self.backups.iter().rev().filter(leads_there).collect()
    }

    /// The newest state of the cluster.
    ///
    /// # Errors
    /// If that cannot be restored. Only a person may choose an older one.
    pub fn newest(&self) -> Result<Point, LineageError> {
        self.check_one_history()?;
        let may_be_newest = |entry: &Entry| {
            let is_archived = self.parts.iter().any(|part| part.time_ms >= entry.name.time_ms);
            self.backups.last().is_none_or(|last| entry.may_follow(last) && !is_archived)
        };
        if let Some((_, error)) = self.unreadable.iter().rfind(|(entry, _)| may_be_newest(entry)) {
            return Err(LineageError::Unreadable(error.to_string()));
        }
        match self.spans().pop() {
            None => Err(LineageError::NoBackup(self.id.clone())),
            Some(span) if span.to.revision < self.end().revision => Err(LineageError::Gap(span.to.revision)),
            Some(_) => Ok(self.end()),
        }
    }

    /// If two parts have different entries: the last revision before the later of them.
    pub fn end_of_agreement(&self) -> Option<u64> {
        self.conflict.map(|[_, later]| later.first - 1)
    }

    /// Checks that one cluster can have written all objects: it has one state for each revision and one
    /// backup for each run, and its runs and its logged time grow with the revision.
    ///
    /// # Errors
    /// [`LineageError::Diverged`].
    pub fn check_one_history(&self) -> Result<(), LineageError> {
        let diverged = |evidence| Err(LineageError::Diverged { cluster: self.id.clone(), evidence });
        let mut runs = BTreeMap::new();
        let mut hashes = BTreeMap::new();
        for manifest in self.backups.iter().map(Stored::manifest) {
            if hashes
                .insert(manifest.revision, &manifest.state_hash)
                .is_some_and(|other| *other != manifest.state_hash)
            {
                return diverged(format!("two backups of revision {} differ", manifest.revision));
            }
            if let Some(run) = manifest.run
                && runs.insert(run, manifest).is_some_and(|other| other != manifest)
            {
                return diverged(format!("two backups are of run {run}"));
            }
        }
        if !runs.values().is_sorted_by_key(|manifest| manifest.revision) {
            return diverged("the backup of a later run has an earlier revision".to_owned());
        }
        let mut ends = self.parts.clone();
        ends.sort_by_key(|part| (part.last, std::cmp::Reverse(part.time_ms)));
        let goes_back =
            |[before, after]: &[Part; 2]| before.time_ms.saturating_sub(after.time_ms) > TIME_TOLERANCE_MS;
        match self.conflict.or_else(|| ends.array_windows().copied().find(goes_back)) {
            Some([before, after]) => {
                diverged(format!("the parts {} and {} contradict each other", before.name(), after.name()))
            }
            None => Ok(()),
        }
    }
}
