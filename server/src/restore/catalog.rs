//! A backup location with its listing. It finds the cluster and the revision of a moment.

use quorate_backup::{BackupError, Depth, Line, Lineage, LineageError, Listing, Location, Position, Stored};
use quorate_machine::Registry;

use super::error::RestoreError;
use super::history::History;
use super::moment::Moment;
use super::source::Source;

/// What a location had at one time.
pub struct Catalog {
    /// The location.
    pub location: Location,
    /// Its lines.
    pub listing: Listing,
    /// The backup that a person has named. It selects its cluster, whatever the lineage is.
    named: Option<Stored>,
}

impl Catalog {
    /// Lists a location, or the one that contains the backup at `location`.
    pub async fn open(location: &Location, depth: Depth) -> Result<Self, BackupError> {
        let named = location.read_through_link().await?;
        let location = named.as_ref().map_or_else(|| location.clone(), Stored::destination);
        let mut listing = location.listing(depth).await?;
        if let Some(renamed) = named.as_ref().filter(|named| named.entry().is_none()) {
            listing.add(renamed.clone());
        }
        Ok(Self { location, listing, named })
    }

    /// For a location that has no object.
    pub(super) fn empty(location: &Location) -> Self {
        Self { location: location.clone(), listing: Listing::default(), named: None }
    }

    /// Whether a person has named a backup that nothing here follows, such as a downloaded one.
    pub fn ends_with_named(&self) -> bool {
        self.named.as_ref().map(Stored::manifest).is_some_and(|named| {
            let lines = self.listing.descendants(&named.cluster_id);
            lines.iter().all(|line| line.end().revision <= named.revision)
        })
    }

    /// See [`Listing::lineage`].
    pub fn lineage(&self) -> Result<Lineage<'_>, BackupError> {
        self.listing.lineage().map_err(|cause| self.location.explain(cause))
    }

    /// The lines in which a moment can be, the latest first. There is at least one.
    pub fn lines(&self) -> Result<Vec<&Line>, BackupError> {
        match &self.named {
            Some(named) => Ok(vec![self.line(&named.manifest().cluster_id)?]),
            None => Ok(self.lineage()?.lines().collect()),
        }
    }

    /// The history of one cluster.
    pub fn history(&self, cluster_id: &str) -> Result<History<'_>, BackupError> {
        History::new(&self.location, self.line(cluster_id)?, self.named.as_ref())
    }

    /// Like [`Self::history`], even if the objects contradict each other. Never restore from it.
    pub fn history_to_inspect(&self, cluster_id: &str) -> Result<History<'_>, BackupError> {
        Ok(History::unchecked(&self.location, self.line(cluster_id)?, self.named.as_ref()))
    }

    fn line(&self, cluster_id: &str) -> Result<&Line, BackupError> {
        let missing = || self.location.explain(LineageError::NoBackup(cluster_id.to_owned()));
        self.listing.line(cluster_id).ok_or_else(missing)
    }

    /// Finds the cluster that ran at a moment, and its revision then.
    pub async fn position(&self, moment: Moment) -> Result<Position, RestoreError> {
        if moment == Moment::End && self.named.is_none() {
            match self.lineage()?.newest() {
                // The error below names the nearest moments.
                Err(LineageError::Gap(_)) => {}
                newest => return Ok(newest.map_err(|cause| self.location.explain(cause))?),
            }
        }
        let lines = self.lines()?;
        let running = lines.iter().position(|line| moment.place_of(line.start()).is_le());
        let cluster_id = lines[running.unwrap_or(lines.len() - 1)].cluster_id().to_owned();
        Ok(Position { revision: self.history(&cluster_id)?.revision_at(moment).await?, cluster_id })
    }

    /// Rebuilds the state at a moment.
    pub async fn state_at(&self, moment: Moment, registry: &Registry) -> Result<Source, RestoreError> {
        if moment == Moment::End {
            self.check_not_left()?;
        }
        let position = self.position(moment).await?;
        let history = self.history(&position.cluster_id)?;
        let mut state = history.state(position.revision, registry).await?;
        state.notes.extend(self.warning());
        if let Moment::Time(time_ms) = moment {
            history.check_time(&state, time_ms, registry).await?;
        }
        Ok(state)
    }

    /// Fails if a restore could not tell which state is the newest, or could not reach it.
    pub async fn check_restorable(mut self) -> Result<Self, RestoreError> {
        if let Some(error) = self.listing.unread_epoch.take() {
            return Err(error.into());
        }
        self.check_not_left()?;
        self.position(Moment::End).await?;
        Ok(self)
    }

    fn check_not_left(&self) -> Result<(), BackupError> {
        match self.listing.moved_to() {
            Some(to) if self.named.is_none() => Err(self.location.explain(LineageError::Moved(to.clone()))),
            _ => Ok(()),
        }
    }

    fn warning(&self) -> Option<String> {
        if self.named.is_some() {
            return None;
        }
        self.listing.warning().map(|text| format!("warning: {text}"))
    }

    /// The head of the lineage. Among unrelated clusters, the one with the newest backup, and a warning.
    fn line_to_verify(&self) -> Result<(&Line, Option<String>), BackupError> {
        let time = |line: &&Line| line.backups.last().map(|backup| backup.manifest().time_ms);
        match (self.listing.lineage(), self.listing.lines().max_by_key(time)) {
            (Ok(lineage), _) => Ok((lineage.head, self.warning())),
            (Err(cause @ LineageError::Rivals(_)), Some(newest)) => {
                Ok((newest, Some(format!("warning: a restore would fail: {}", self.location.explain(cause)))))
            }
            (Err(cause), _) => Err(self.location.explain(cause)),
        }
    }

    /// Checks the newest backup, and the archive after it. `quick` only checks checksums.
    pub async fn verify(&self, quick: bool, registry: &Registry) -> Result<Source, RestoreError> {
        let (head, warning) = self.line_to_verify()?;
        let history = self.history(&head.id)?;
        let newest = head.backups.last().expect("a history has a backup");
        // A restore would get past this damage, but it must not go unnoticed.
        if let Some((_, error)) = head.unreadable.iter().find(|(entry, _)| entry.may_follow(newest)) {
            return Err(self.location.explain(LineageError::Unreadable(error.to_string())).into());
        }
        let mut source = Source::fetch(newest).await?;
        source.notes.extend(warning);
        let skipped = head.unreadable.iter().map(|(_, error)| error);
        source.notes.extend(
            skipped.map(|error| format!("warning: skipped a backup that seems to be older: {error}")),
        );
        let start = newest.manifest().revision;
        let end = history.revision_at(Moment::End).await?;
        match source.lacking_service(registry) {
            _ if quick => history.check_parts(start).await?,
            _ if start == end => source.rebuild()?,
            Some(name) => {
                history.check_parts(start).await?;
                source.rebuild()?;
                source.notes.push(format!(
                    "warning: the archive is not replayed, because this program lacks the service {name}"
                ));
            }
            None => history.apply(&mut source.load(registry)?, end).await?,
        }
        source
            .notes
            .extend((end > start).then(|| format!("verified the archive after it, up to revision {end}")));
        Ok(source)
    }
}
