//! The history of one cluster in a destination: its backups, and the archive between them.

pub(super) mod log;
pub(super) mod moment;
mod replay;

use bytes::Bytes;
use quorate_backup::{Archive, BackupError, Entries, Location, Part, Stored};
use quorate_machine::delta::EntryReader;
use serde::Serialize;

pub(super) use self::moment::Moment;
use self::moment::zoned;
pub(super) use self::replay::{state_at, verify};
use super::output::CliError;

pub(super) struct History {
    /// By revision. There is at least one.
    backups: Vec<Stored>,
    archive: Archive,
    parts: Vec<Part>,
}

/// A revision, and about its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct Point {
    pub(super) revision: u64,
    pub(super) time_ms: u64,
}

/// Revisions that can all be restored: a backup, and the archive that follows it without a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct Span {
    pub(super) from: Point,
    pub(super) to: Point,
}

impl Point {
    fn of(backup: &Stored) -> Self {
        Self { revision: backup.manifest().revision, time_ms: backup.manifest().time_ms }
    }

    /// Compares this point with a moment.
    fn against(self, moment: Moment) -> std::cmp::Ordering {
        match moment {
            Moment::Revision(revision) => self.revision.cmp(&revision),
            Moment::Time(time_ms) => self.time_ms.cmp(&time_ms),
            Moment::End => std::cmp::Ordering::Less,
        }
    }
}

impl History {
    /// Lists the backups and the archive of the cluster that has written `backup`.
    pub(super) async fn around(backup: Stored) -> Result<Self, BackupError> {
        let destination = backup.destination();
        let others = destination.survey().await?.complete.into_iter().map(|(_, stored)| stored);
        Self::of(&destination, backup, others).await
    }

    /// Like [`Self::around`], with the backups in `destination`.
    pub(super) async fn of(
        destination: &Location,
        backup: Stored,
        others: impl Iterator<Item = Stored>,
    ) -> Result<Self, BackupError> {
        let cluster_id = backup.manifest().cluster_id.clone();
        let mut backups = Vec::from_iter(others.filter(|other| other.manifest().cluster_id == cluster_id));
        // Its directory may have been renamed.
        backups.push(backup);
        backups.sort_by_key(|stored| stored.manifest().revision);
        let archive = Archive::new(destination, &cluster_id);
        Ok(Self { backups, parts: archive.list().await?, archive })
    }

    pub(super) fn has_archive(&self) -> bool {
        !self.parts.is_empty()
    }

    /// What can be restored, oldest first.
    pub(super) fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for from in self.backups.iter().map(Point::of) {
            if spans.last().is_none_or(|span| span.to.revision < from.revision) {
                let last = Part::chain(&self.parts, from.revision).pop();
                spans.push(Span {
                    from,
                    to: last.map_or(from, |part| Point { revision: part.last, time_ms: part.time_ms }),
                });
            }
        }
        spans
    }

    /// The revision at a moment that can be restored.
    pub(super) async fn revision_at(&self, moment: Moment) -> Result<u64, CliError> {
        let wanted = match moment {
            Moment::End => {
                let ends = self.parts.iter().map(|part| part.last);
                Moment::Revision(
                    ends.chain(self.backups.last().map(|last| last.manifest().revision)).max().unwrap_or(0),
                )
            }
            other => other,
        };
        let spans = self.spans();
        let span =
            spans.iter().find(|span| span.from.against(wanted).is_le() && span.to.against(wanted).is_ge());
        let found = match (span, wanted) {
            (None, _) => None,
            (Some(span), Moment::Time(time_ms)) => self.revision_by(span, time_ms).await?,
            (Some(_), Moment::Revision(revision)) => Some(revision),
            (Some(span), Moment::End) => Some(span.to.revision),
        };
        found.ok_or_else(|| {
            let before = spans.iter().map(|span| span.to).rfind(|end| end.against(wanted).is_lt());
            let after = spans
                .iter()
                .map(|span| span.from)
                .find(|start| span.is_some_and(|span| span.from == *start) || start.against(wanted).is_gt());
            let cause = match (before, after) {
                _ if !self.has_archive() => {
                    "there are only full backups; `quorate backup schedule --continuous` adds an archive"
                }
                (None, _) => "it is before the oldest backup",
                (_, None)
                    if moment != Moment::End
                        && self.parts.iter().all(|part| {
                            Point { revision: part.last, time_ms: part.time_ms }.against(wanted).is_lt()
                        }) =>
                {
                    "it is after the end of the archive"
                }
                _ => "the archive has a gap",
            };
            impossible(format!("cannot reach {moment}: {cause}"), before, after)
        })
    }

    /// The last revision of a span whose time is at most `time_ms`; `None` if its backup is later.
    async fn revision_by(&self, span: &Span, time_ms: u64) -> Result<Option<u64>, CliError> {
        let chain = Part::chain(&self.parts, span.from.revision);
        let Some(part) = chain.into_iter().find(|part| part.time_ms > time_ms) else {
            return Ok(Some(span.to.revision));
        };
        let (entries, _) = self.read(part).await?;
        let later = entries.iter().find(|entry| entry.time_ms > time_ms);
        Ok(Some(later.map_or(part.last, |entry| entry.first - 1))
            .filter(|revision| *revision >= span.from.revision))
    }

    /// Reads the entries of a part, and its checkpoints' hashes.
    async fn read(&self, part: Part) -> Result<(Vec<Entry>, Vec<(u64, u128)>), CliError> {
        let read = self.archive.read(part).await.and_then(|Entries { hashes, entries }| {
            let numbered = Entry::number(entries, part)
                .ok_or_else(|| self.archive.damaged(part, "its entries do not match its name"))?;
            Ok((numbered, hashes))
        });
        read.map_err(|error| match error {
            BackupError::Damaged { location, cause } => {
                self.broken(part, format!("{location} is damaged: {cause}"))
            }
            other => other.into(),
        })
    }

    /// The error for a part that cannot be replayed.
    fn broken(&self, part: Part, cause: String) -> CliError {
        let parts = Vec::from_iter(self.parts.iter().copied().filter(|other| other.last < part.last));
        let backup = self.backups.iter().map(Point::of).rfind(|backup| backup.revision < part.last);
        let before = backup.map(|backup| {
            let last = Part::chain(&parts, backup.revision).pop();
            last.map_or(backup, |last| Point { revision: last.last, time_ms: last.time_ms })
        });
        impossible(
            cause,
            before,
            self.backups.iter().map(Point::of).find(|backup| backup.revision >= part.last),
        )
    }
}

/// An error that names the nearest moments that can be restored.
fn impossible(cause: String, before: Option<Point>, after: Option<Point>) -> CliError {
    let nearest = before
        .into_iter()
        .chain(after)
        .map(|point| format!("revision {} ({})", point.revision, zoned(point.time_ms)));
    CliError::failed(format!(
        "{cause}. The nearest possible moments: {}",
        Vec::from_iter(nearest).join(" and ")
    ))
}

/// A log entry with at least one delta.
struct Entry {
    /// The revisions of its first and last delta.
    first: u64,
    last: u64,
    time_ms: u64,
    bytes: Bytes,
}

impl Entry {
    /// Returns `None` unless the entries have the revisions of `part`.
    fn number(entries: Vec<Bytes>, part: Part) -> Option<Vec<Self>> {
        let (mut numbered, mut last) = (Vec::new(), part.first - 1);
        for bytes in entries {
            let (deltas, time_ms) = EntryReader::new(&bytes).map(|it| (it.left() as u64, it.time())).ok()?;
            let first = last.checked_add(1)?;
            last = last.checked_add(deltas)?;
            numbered.extend((deltas > 0).then_some(Self { first, last, time_ms, bytes }));
        }
        (last == part.last).then_some(numbered)
    }
}
