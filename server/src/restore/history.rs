//! The history of one cluster in a location: its backups, and the archive between them.

use std::ops::ControlFlow;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use quorate_backup::{
    Archive, BackupError, Entries, Line, LineageError, Location, Part, Point, Span, Stored,
};
use quorate_machine::delta::{EntryReader, SYSTEM_SERVICE, shorten_entry};
use quorate_machine::{Registry, SystemCommand};
use quorate_service::codec;
use quorate_storage::offline::Replay;
use serde::de::DeserializeOwned;

use super::error::RestoreError;
use super::moment::Moment;
use super::source::Source;

/// A primary logs a slew within this many parts after the logged time has jumped.
const PARTS_UNTIL_SLEW: usize = 3;
/// The jump may have come this long before the primary has noticed it.
const SLEW_DELAY_MS: u64 = 2_000;

/// A line that has a backup, and the means to read it as far as it has only one history.
pub struct History<'a> {
    location: Location,
    /// Its objects.
    pub line: &'a Line,
    /// The backup that a person has named. It is the first choice, so that a person can avoid another one.
    named: Option<&'a Stored>,
    archive: Archive,
}

/// A log entry with at least one delta.
pub struct Entry {
    /// The revision of its first delta.
    pub first: u64,
    last: u64,
    /// Its logged time.
    pub time_ms: u64,
    /// Its deltas.
    pub bytes: Bytes,
}

/// What a part contains.
struct Contents {
    part: Part,
    entries: Vec<Entry>,
    /// The revisions and the state hashes of its checkpoints.
    hashes: Vec<(u64, u128)>,
}

impl<'a> History<'a> {
    pub(super) fn new(
        location: &Location,
        line: &'a Line,
        named: Option<&'a Stored>,
    ) -> Result<Self, BackupError> {
        match line.newest() {
            Err(_) if line.end_of_agreement().is_some() && !line.backups.is_empty() => {
                Ok(Self::unchecked(location, line, named))
            }
            Err(cause) if line.backups.is_empty() || matches!(cause, LineageError::Diverged { .. }) => {
                Err(location.explain(cause))
            }
            _ => Ok(Self::unchecked(location, line, named)),
        }
    }

    /// Like [`Self::new`], for a line that may have two histories, or no backup.
    pub(super) fn unchecked(location: &Location, line: &'a Line, named: Option<&'a Stored>) -> Self {
        Self { location: location.clone(), line, named, archive: Archive::new(location, line.cluster_id()) }
    }

    /// The revision at a moment that can be restored.
    pub async fn revision_at(&self, moment: Moment) -> Result<u64, RestoreError> {
        let wanted = if moment == Moment::End { Moment::Revision(self.line.end().revision) } else { moment };
        let spans = self.line.spans();
        let span =
            spans.iter().find(|span| wanted.place_of(span.from).is_le() && wanted.place_of(span.to).is_ge());
        let found = match (span, wanted) {
            (Some(span), Moment::Time(time_ms)) => self.revision_by(span, time_ms).await?,
            (Some(_), Moment::Revision(revision)) => Some(revision),
            _ => None,
        };
        self.check_undisputed(found.unwrap_or(u64::MAX))?;
        found.ok_or_else(|| {
            let before = spans.iter().map(|span| span.to).rfind(|end| wanted.place_of(*end).is_lt());
            let after = span.or_else(|| spans.iter().find(|span| wanted.place_of(span.from).is_gt()));
            let cause = match (before, after) {
                _ if self.line.parts.is_empty() => {
                    "there are only full backups; `quorate backup schedule --continuous` adds an archive"
                }
                (None, _) => "it is before the oldest backup",
                (_, None) if wanted.place_of(self.line.end()).is_lt() => "it is after the end of the archive",
                _ => "the archive has a gap",
            };
            let nearest = [before, after.map(|span| span.from)];
            RestoreError::Unreachable { cause: format!("cannot reach {moment}: {cause}"), nearest }
        })
    }

    /// Fails if the line has two histories at this revision.
    fn check_undisputed(&self, revision: u64) -> Result<(), BackupError> {
        match self.line.end_of_agreement() {
            Some(end) if revision > end => {
                self.line.check_one_history().map_err(|cause| self.location.explain(cause))
            }
            _ => Ok(()),
        }
    }

    /// The last revision of a span whose time is at most `time_ms`; `None` if its backup is later.
    async fn revision_by(&self, span: &Span, time_ms: u64) -> Result<Option<u64>, RestoreError> {
        let chain = Part::chain(&self.line.parts, span.from.revision);
        let Some(part) = chain.into_iter().find(|part| part.time_ms > time_ms) else {
            return Ok(Some(span.to.revision));
        };
        let entries = self.contents(part, self.archive.read(part).await)?.entries;
        let later = entries.iter().find(|entry| entry.time_ms > time_ms);
        Ok(Some(later.map_or(part.last, |entry| entry.first - 1))
            .filter(|revision| *revision >= span.from.revision))
    }

    /// Downloads the nearest intact backup from which the archive leads to `revision`.
    pub async fn base(&self, revision: u64) -> Result<Source, RestoreError> {
        self.check_undisputed(revision)?;
        let mut bases = self.line.bases(revision);
        bases.sort_by_key(|base| self.named.is_none_or(|named| named.describe() != base.describe()));
        let mut damaged = Vec::new();
        for base in bases {
            match Source::fetch(base).await {
                Err(error) if error.is_damaged_backup() => damaged.push(error),
                fetched => {
                    let mut source = fetched?;
                    let unreadable = self.line.unreadable.iter().map(|(_, error)| error.to_string());
                    let skipped = damaged.iter().map(ToString::to_string).chain(unreadable);
                    source.notes.extend(skipped.map(|cause| format!("warning: skipped a backup: {cause}")));
                    return Ok(source);
                }
            }
        }
        self.revision_at(Moment::Revision(revision)).await?;
        Err(damaged.into_iter().next().expect("a revision that can be restored has a base"))
    }

    /// Rebuilds the state at `revision`.
    pub async fn state(&self, revision: u64, registry: &Registry) -> Result<Source, RestoreError> {
        let source = self.base(revision).await?;
        if source.backup.manifest.revision == revision {
            return Ok(source);
        }
        let mut replay = source.load(registry)?;
        self.apply(&mut replay, revision).await?;
        source.replaced_by(replay)
    }

    /// Checks that `state`, which was found for a time, has no later changes, and that the logged time was
    /// right then.
    pub(super) async fn check_time(
        &self,
        state: &Source,
        time_ms: u64,
        registry: &Registry,
    ) -> Result<(), RestoreError> {
        let revision = state.backup.manifest.revision;
        if state.logged_ms > time_ms {
            let cause = format!("cannot reach {}: the backup has later changes", Moment::Time(time_ms));
            return Err(RestoreError::Unreachable {
                cause,
                nearest: [None, Some(Point { revision, time_ms: state.logged_ms })],
            });
        }
        let mut slews = vec![state.read_state(registry, |reader| Ok(reader.slew()))?];
        // Damage after the moment must not prevent its restore.
        for command in
            self.commands_after(revision, SYSTEM_SERVICE, PARTS_UNTIL_SLEW).await.unwrap_or_default()
        {
            if let SystemCommand::Slew(slew) = command {
                slews.push(slew);
            }
        }
        match slews.iter().find(|slew| slew.since <= time_ms + SLEW_DELAY_MS && time_ms < slew.until) {
            // The logged time runs at half speed until the clocks have caught up.
            Some(slew) => Err(RestoreError::WrongTime { ahead_secs: (slew.until - time_ms).div_ceil(2_000) }),
            None => Ok(()),
        }
    }

    /// Applies the entries after the state of `replay`, up to the revision `until`.
    pub async fn apply(&self, replay: &mut Replay, until: u64) -> Result<(), RestoreError> {
        let apply = |replay: &mut Replay, entry: &Entry| {
            replay.apply(&entry.bytes).map(|_| ControlFlow::Continue(())).map_err(RestoreError::Replay)
        };
        self.replay(replay, until, apply).await
    }

    /// Like [`Self::apply`], with the caller's own function. Compares the hashes at the checkpoints.
    pub async fn replay<E: From<RestoreError>>(
        &self,
        replay: &mut Replay,
        until: u64,
        mut apply: impl FnMut(&mut Replay, &Entry) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        self.check_undisputed(until).map_err(RestoreError::from)?;
        let mut chain = Part::chain(&self.line.parts, replay.reader().revision());
        chain.retain(|part| part.first <= until);
        let mut parts = self.read(chain);
        while replay.reader().revision() < until
            && let Some(Contents { part, entries, hashes }) = parts.try_next().await?
        {
            let start = replay.reader().revision();
            for mut entry in entries.into_iter().filter(|entry| entry.last > start && entry.first <= until) {
                if entry.first != replay.reader().revision() + 1 {
                    let cause = format!("the archive's revision {} does not follow its backup", entry.first);
                    return Err(self.broken(part, cause).into());
                }
                if entry.last > until {
                    // An atomic batch is one delta, so this never splits it.
                    let bytes = shorten_entry(&entry.bytes, (until + 1 - entry.first) as usize);
                    entry = Entry { last: until, bytes: bytes.map_err(RestoreError::Entry)?, ..entry };
                }
                if apply(replay, &entry)?.is_break() {
                    return Ok(());
                }
                for (revision, hash) in
                    hashes.iter().filter(|(at, _)| (entry.first..=entry.last).contains(at))
                {
                    let own = replay.reader().checkpoints().map_err(RestoreError::Row)?;
                    if !own.iter().any(|own| (own.revision, own.hash) == (*revision, *hash)) {
                        let cause = format!(
                            "the replay has another state hash at revision {revision} than the cluster had. Use the \
                             program that the servers ran, and check that its services are deterministic"
                        );
                        return Err(self.broken(part, cause).into());
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks the checksums of the parts after `revision`.
    pub async fn check_parts(&self, revision: u64) -> Result<(), RestoreError> {
        self.read(Part::chain(&self.line.parts, revision)).map_ok(drop).try_collect().await
    }

    /// The commands of a built-in service after `revision`, even beyond a gap, from at most `limit` parts.
    pub(super) async fn commands_after<C: DeserializeOwned>(
        &self,
        revision: u64,
        service: &str,
        limit: usize,
    ) -> Result<Vec<C>, RestoreError> {
        let later = self.line.parts.iter().filter(|part| part.last > revision);
        let mut parts = self.read(later.take(limit).copied().collect());
        let mut commands = Vec::new();
        while let Some(contents) = parts.try_next().await? {
            for entry in contents.entries {
                for (at, delta) in (entry.first..).zip(EntryReader::new(&entry.bytes)?) {
                    let delta = delta?;
                    if at > revision && delta.service == service {
                        commands.push(codec::decode(delta.body)?);
                    }
                }
            }
        }
        Ok(commands)
    }

    fn read(&self, parts: Vec<Part>) -> impl Stream<Item = Result<Contents, RestoreError>> + Unpin {
        self.archive.read_all(parts).map(|(part, read)| self.contents(part, read))
    }

    fn contents(&self, part: Part, read: Result<Entries, BackupError>) -> Result<Contents, RestoreError> {
        let read = read.and_then(|Entries { hashes, entries }| {
            let entries = Entry::number(entries, part)
                .ok_or_else(|| self.archive.damaged(part, "its entries do not match its name"))?;
            Ok(Contents { part, entries, hashes })
        });
        read.map_err(|error| match error {
            BackupError::Damaged { location, cause } => {
                self.broken(part, format!("{location} is damaged: {cause}"))
            }
            other => other.into(),
        })
    }

    /// The error for a part that cannot be replayed.
    fn broken(&self, part: Part, cause: String) -> RestoreError {
        let parts = Vec::from_iter(self.line.parts.iter().copied().filter(|other| other.last < part.last));
        let backups = || self.line.backups.iter().map(Point::of);
        let base = backups().rfind(|backup| backup.revision < part.last);
        let before = base.map(|base| Part::chain(&parts, base.revision).last().map_or(base, Point::after));
        RestoreError::Unreachable {
            cause,
            nearest: [before, backups().find(|backup| backup.revision >= part.last)],
        }
    }
}

impl Entry {
    /// Returns `None` unless the entries have the revisions of `part`.
    fn number(entries: Vec<Bytes>, part: Part) -> Option<Vec<Self>> {
        let mut numbered = Vec::new();
        let mut last = part.first - 1;
        for bytes in entries {
            let (deltas, time_ms) = EntryReader::new(&bytes).map(|it| (it.left() as u64, it.time())).ok()?;
            let first = last.checked_add(1)?;
            last = last.checked_add(deltas)?;
            numbered.extend((deltas > 0).then_some(Self { first, last, time_ms, bytes }));
        }
        (last == part.last).then_some(numbered)
    }
}
