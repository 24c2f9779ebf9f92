//! `--restore-from` and `--clone-from`: the backups from which empty peers bootstrap their cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use quorate_backup::{Ancestry, BackupError, Credentials, Depth, Epochs, Location, Position, Takeover};
use quorate_cluster::message::bootstrap::Origin;
use quorate_cluster::node::{Backups, Consent, Found, LastState, Target};
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::provenance::{Fork, Role};
use quorate_machine::{BACKUP_CONTINUOUS, BACKUP_SCHEDULE, GAP, Registry, Settings, SystemCommand};
use quorate_policy::epochs::{Epoch, Trail};
use quorate_service::codec;
use quorate_storage::snapshot;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use super::catalog::Catalog;
use super::error::RestoreError;
use super::moment::Moment;
use super::source::Source;
use super::tokens::Discarded;

/// The flags of one peer.
pub struct PeerBackups {
    restore_from: Option<Location>,
    clone_from: Option<Location>,
    /// It refers to `clone_from` if there is one.
    at: Option<Moment>,
    consent: Consent,
    /// For the other backup locations of the original.
    credentials: Credentials,
    builder: Arc<Mutex<StateBuilder>>,
}

/// Keeps the last state, because the steps of a bootstrap mostly need the same one.
struct StateBuilder {
    registry: Registry,
    last: Option<(Origin, Arc<Source>)>,
}

impl PeerBackups {
    /// Sends no request yet.
    pub fn new(
        restore_from: Option<Location>,
        clone_from: Option<Location>,
        at: Option<Moment>,
        registry: Registry,
    ) -> Self {
        Self {
            restore_from,
            clone_from,
            at,
            consent: Consent::default(),
            credentials: Credentials::default(),
            builder: Arc::new(Mutex::new(StateBuilder { registry, last: None })),
        }
    }

    /// Sets what the challenge of the original needs.
    pub fn challenging(self, consent: Consent, credentials: Credentials) -> Self {
        Self { consent, credentials, ..self }
    }

    fn epochs(&self, root: &str) -> Result<Epochs, String> {
        Ok(Epochs::new(self.location(false)?, root))
    }

    fn location(&self, is_clone: bool) -> Result<&Location, String> {
        if is_clone {
            self.clone_from
                .as_ref()
                .ok_or_else(|| "the peers make a clone, but --clone-from is missing".to_owned())
        } else {
            self.restore_from
                .as_ref()
                .ok_or_else(|| "the peers restore a backup, but --restore-from is missing".to_owned())
        }
    }

    async fn find_target(&self) -> Result<Found, String> {
        let depth = if self.at.is_some() { Depth::All } else { Depth::Recent };
        let Some(source) = &self.clone_from else {
            let location = self.location(false)?;
            let catalog = list(location, depth).await?;
            if has_lines(&catalog) {
                let at = self.at.filter(|at| !catalog.listing.has_used(&at.to_string()));
                return target(&catalog, at, false).await.map_err(with_way_out);
            }
            if self.at.is_some() {
                return Err(format!("{location} has no backup. For an empty cluster, leave out --at"));
            }
            return without_backups(catalog).await;
        };
        if let Some(own) = self.restore_from.as_ref().filter(|own| !own.is_named_by(&source.to_string()))
            && let catalog = list(own, Depth::Recent).await?
            && (has_lines(&catalog) || !catalog.listing.epochs.is_empty())
        {
            if !has_lines(&catalog) {
                return Err(format!(
                    "a cluster has used {own}, but has no backup there. If its volumes are only unmounted, mount them. \
                     To make the clone anew, empty that location"
                ));
            }
            let head = catalog.lineage().map_err(with_way_out)?.head;
            if !head.backups.is_empty() && head.ancestry().is_none_or(|ancestry| ancestry.copy_of.is_none()) {
                return Err(format!(
                    "{own} has the backups of cluster {}, which is no clone. Give a clone its own --restore-from, or leave \
                     out --clone-from",
                    head.title()
                ));
            }
            return target(&catalog, None, false).await.map_err(with_way_out);
        }
        let catalog = list(source, depth).await?;
        if !has_lines(&catalog) {
            return Err(format!("{source} has no backup to clone"));
        }
        target(&catalog, self.at, true).await.map_err(with_way_out)
    }

    /// Runs `work` on another thread, because a replay blocks, and the node must answer probes meanwhile.
    fn replaying<T: Send + 'static>(
        &self,
        is_clone: bool,
        work: impl AsyncFnOnce(&mut StateBuilder, &Catalog) -> Result<T, RestoreError> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, String>> {
        Box::pin(async move {
            let catalog = Catalog::open(self.location(is_clone)?, Depth::All).await.map_err(with_way_out)?;
            let mut builder = Arc::clone(&self.builder).lock_owned().await;
            let runtime = Handle::current();
            let done =
                tokio::task::spawn_blocking(move || runtime.block_on(work(&mut builder, &catalog))).await;
            done.map_err(|error| error.to_string())?.map_err(with_way_out)
        })
    }
}

async fn list(location: &Location, depth: Depth) -> Result<Catalog, String> {
    match Catalog::open(location, depth).await {
        Ok(catalog) if !location.is_named_by(&catalog.location.to_string()) => {
            Err(format!("{location} is one backup; name the location that contains it"))
        }
        Ok(catalog) => Ok(catalog),
        // In S3, an empty path does not exist. A missing bucket is another error.
        Err(BackupError::Missing(_)) if location.dir().is_none() => Ok(Catalog::empty(location)),
        Err(BackupError::Missing(_)) => Err(format!("{location} does not exist; mount or create it")),
        Err(error) => Err(error.to_string()),
    }
}

fn has_lines(catalog: &Catalog) -> bool {
    catalog.listing.lines().next().is_some()
}

/// Decides whether a location in which no backup is listed has never been used.
async fn without_backups(Catalog { location, listing, .. }: Catalog) -> Result<Found, String> {
    if let Some(found) = location.find_misplaced().await {
        return Err(format!(
            "{location} has no backup under its original name, but there is {found}. Name the folder that contains \
             the backups, and undo any renaming. For an empty cluster, name an empty folder"
        ));
    }
    if let Some(error) = listing.unread_epoch {
        return Err(error.to_string());
    }
    if let Some((root, _)) = listing.epochs.into_iter().max_by_key(|(_, last)| last.time_ms) {
        return Ok(Found::Epochs { root });
    }
    if location.dir().is_none() {
        // With a wrong endpoint, a listing can be of another place than the objects.
        location.probe(rand::random()).await.map_err(|error| error.to_string())?;
    }
    Ok(Found::Nothing)
}

async fn target(catalog: &Catalog, at: Option<Moment>, is_clone: bool) -> Result<Found, RestoreError> {
    let origin = |Position { cluster_id, revision }| Origin { cluster_id, revision };
    if !is_clone {
        // A successor records the end for good, and looks for revoked tokens up to there.
        catalog.lineage()?.head.check_end_known().map_err(|cause| catalog.location.explain(cause))?;
    }
    Ok(Found::Backups(Target {
        location: catalog.location.to_string(),
        is_clone,
        origin: origin(catalog.position(at.unwrap_or(Moment::End)).await?),
        at: at.map(|at| at.to_string()),
        end: origin(catalog.lineage()?.end()),
        end_time: catalog.lineage()?.head.end().time_ms,
        first_revision: catalog.listing.highest_revision().saturating_add(GAP),
    }))
}

fn schedule_commands(settings: &Settings) -> Vec<Command> {
    if settings.backup_schedule().is_none() {
        return Vec::new();
    }
    let set = |name: &str| {
        let command = SystemCommand::Set { name: name.to_owned(), value: settings.values.get(name)?.clone() };
        Some(Command::sessionless(SYSTEM_SERVICE, codec::encode(&command)))
    };
    [BACKUP_CONTINUOUS, BACKUP_SCHEDULE].into_iter().filter_map(set).collect()
}

/// The usual advice is to name another backup, but the flags of a node name a location.
fn with_way_out(error: impl Into<RestoreError>) -> String {
    match error.into() {
        error if error.is_damaged_backup() || matches!(error, RestoreError::Unreachable { .. }) => format!(
            "{error}. Without --at, the peers take only the newest state. If that is damaged, move the damaged \
             objects away, and choose a possible moment with --at. If --at is left from an earlier restore, \
             remove it"
        ),
        error => error.to_string(),
    }
}

impl StateBuilder {
    async fn state(&mut self, catalog: &Catalog, origin: &Origin) -> Result<Arc<Source>, RestoreError> {
        self.last.take_if(|(last, _)| last != origin);
        if let Some((_, state)) = &self.last {
            return Ok(Arc::clone(state));
        }
        let state = catalog.history(&origin.cluster_id)?.state(origin.revision, &self.registry).await?;
        state.check_services(&self.registry)?;
        state.notes.iter().for_each(|note| tracing::warn!(note, "restoring despite damage"));
        Ok(Arc::clone(&self.last.insert((origin.clone(), Arc::new(state))).1))
    }

    async fn inspect(&mut self, catalog: &Catalog, target: &Target) -> Result<LastState, RestoreError> {
        // With --at, a person may be avoiding a gap or damage before the end.
        let span = catalog.listing.line(&target.end.cluster_id).and_then(|line| line.spans().pop());
        let last = match span {
            Some(span) => {
                Origin { revision: span.to.revision.min(target.end.revision), ..target.end.clone() }
            }
            None => target.origin.clone(),
        };
        let history = catalog.history(&last.cluster_id)?;
        let state = match self.state(catalog, &last).await {
            Err(RestoreError::Unreachable { .. } | RestoreError::Replay(_)) if last != target.origin => {
                Arc::new(history.base(last.revision).await?)
            }
            state => state?,
        };
        let mut found = state.read_state(&self.registry, |reader| {
            Ok(LastState {
                authorities: reader.authority()?.map(|authority| authority.certificates).unwrap_or_default(),
                root: reader.provenance()?.root(&last.cluster_id).to_owned(),
                replaced: reader.provenance()?.replaced,
                scheduled_to: reader.settings()?.backup_schedule().map(|schedule| schedule.to),
                schedule: schedule_commands(&reader.settings()?),
                ..LastState::default()
            })
        })?;
        let meta = snapshot::read_meta(&state.snapshot).map_err(RestoreError::Scratch)?;
        let membership = meta.membership.membership();
        for (id, info) in membership.nodes() {
            let votes = membership.voter_ids().any(|voter| voter == *id);
            if votes { &mut found.voters } else { &mut found.learners }.push(info.clone());
        }
        let name = |command| match command {
            SystemCommand::AllocateNodeId { name } => Some(name),
            _ => None,
        };
        let commands = history.commands_after(state.base_revision, SYSTEM_SERVICE, usize::MAX).await;
        found.joined = commands.ok().map(|commands| commands.into_iter().filter_map(name).collect());
        Ok(found)
    }
}

impl Backups for PeerBackups {
    fn clones(&self) -> bool {
        self.clone_from.is_some()
    }

    fn consent(&self) -> Consent {
        self.consent.clone()
    }

    fn probe(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.location(false)?.probe(rand::random()).await.map_err(with_way_out) })
    }

    fn trail<'a>(
        &'a self,
        root: &'a str,
        assumed: &'a Epoch,
        scheduled_to: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Trail, String>> {
        Box::pin(async move {
            let epochs = self.epochs(root)?;
            let last = epochs.last(assumed).await.map_err(with_way_out)?;
            Ok(epochs.trail(last, scheduled_to, &self.credentials).await)
        })
    }

    fn highest_revision<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<u64, String>> {
        let listing =
            async move { Location::open(location, &self.credentials)?.listing(Depth::Recent).await };
        Box::pin(listing.map_ok(|listing| listing.highest_revision()).map_err(with_way_out))
    }

    fn create_epoch<'a>(
        &'a self,
        location: &'a str,
        root: &'a str,
        epoch: &'a Epoch,
    ) -> BoxFuture<'a, Result<Epoch, String>> {
        Box::pin(async move {
            let epochs = self.epochs(root)?.in_location(location, &self.credentials).map_err(with_way_out)?;
            epochs.create(epoch).await.map_err(with_way_out)
        })
    }

    fn find(&self) -> BoxFuture<'_, Result<Found, String>> {
        Box::pin(self.find_target())
    }

    fn inspect<'a>(&'a self, target: &'a Target) -> BoxFuture<'a, Result<LastState, String>> {
        let target = target.clone();
        let at = if target.at.is_some() { self.at } else { None };
        if at != self.at && self.clones() {
            let hint = "to go back in the clone's own history, leave out --clone-from";
            tracing::warn!(hint, "--at ignored: the clone has backups of its own");
        } else if at != self.at {
            let hint = "to return there again, give the moment's time for its revision, or the reverse";
            tracing::warn!(hint, "--at ignored: an earlier restore has used this value");
        }
        self.replaying(target.is_clone, async move |builder, catalog| {
            let last = builder.inspect(catalog, &target).await?;
            if let Some(Moment::Time(time_ms)) = at {
                let state = builder.state(catalog, &target.origin).await?;
                let history = catalog.history(&target.origin.cluster_id)?;
                history.check_time(&state, time_ms, &builder.registry).await?;
            }
            Ok(last)
        })
    }

    fn ended_tokens<'a>(
        &'a self,
        target: &'a Target,
        other: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<String>, String>> {
        if target.origin == target.end && other.is_empty() {
            return Box::pin(async { Ok(Vec::new()) });
        }
        let origin = target.origin.clone();
        let other = Vec::from_iter(other.iter().map(|location| Location::open(location, &self.credentials)));
        self.replaying(target.is_clone, async move |builder, catalog| {
            let state = builder.state(catalog, &origin).await?;
            let mut ended = catalog.ended_tokens(&state, Discarded::StayRevoked, &builder.registry).await?;
            for location in other {
                let catalog = Catalog::open(&location?, Depth::All).await?;
                ended.extend(catalog.ended_tokens(&state, Discarded::StayRevoked, &builder.registry).await?);
            }
            ended
                .iter()
                .for_each(|name| tracing::info!(name, "token left out: it was revoked or rotated later"));
            Ok(ended.into_iter().collect())
        })
    }

    fn record<'a>(&'a self, successor: &'a str, target: &'a Target) -> BoxFuture<'a, Result<(), String>> {
        let position =
            |origin: &Origin| Position { cluster_id: origin.cluster_id.clone(), revision: origin.revision };
        Box::pin(async move {
            let location = self.location(false)?;
            let listing = location.listing(Depth::Recent).await.map_err(with_way_out)?;
            let copy_of =
                listing.line(&target.origin.cluster_id).and_then(|line| line.ancestry()?.copy_of.clone());
            let takeover = Takeover {
                successor: Position { cluster_id: successor.to_owned(), revision: target.first_revision },
                ancestry: Ancestry { parent: Some(position(&target.origin)), copy_of },
                replaces: position(&target.end),
                at: target.at.clone(),
                keeps_tokens: true,
                time_ms: UNIX_EPOCH.elapsed().ok().map(|time| time.as_millis() as u64),
            };
            location.record(&takeover).await.map_err(|error| format!("the restore must be recorded: {error}"))
        })
    }

    fn fetch<'a>(
        &'a self,
        origin: &'a Origin,
        fork: Option<&'a Fork>,
    ) -> BoxFuture<'a, Result<PathBuf, String>> {
        let origin = origin.clone();
        self.replaying(fork.is_some_and(|fork| fork.role == Role::Clone), async move |builder, catalog| {
            Ok(builder.state(catalog, &origin).await?.snapshot.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_api::backup::Manifest;
    use quorate_backup::Upload;

    use super::*;

    #[tokio::test]
    async fn nested_or_renamed_backups_give_no_empty_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let open = |path: PathBuf| Location::open(path.to_str().unwrap(), &Credentials::default()).unwrap();
        let peer = PeerBackups::new(Some(open(dir.path().to_owned())), None, None, Registry::default());
        let nested = dir.path().join("site/production");
        fs::create_dir_all(&nested).unwrap();
        fs::write(nested.join("manifest.json"), "of another program").unwrap();
        assert!(matches!(peer.find_target().await, Ok(Found::Nothing)));

        let manifest = Manifest { cluster_id: "0f".repeat(16), ..Manifest::default() };
        let backup = Upload::new(&open(nested), manifest).finish().await.unwrap().location;
        assert!(peer.find_target().await.unwrap_err().contains(&backup));
        fs::rename(backup, dir.path().join("latest")).unwrap();
        assert!(peer.find_target().await.unwrap_err().contains("latest"));
    }

    #[tokio::test]
    async fn peers_do_not_go_back_in_time_while_the_newest_backup_is_unreadable() {
        let dir = tempfile::tempdir().unwrap();
        let location = Location::open(dir.path().to_str().unwrap(), &Credentials::default()).unwrap();
        let upload = |revision| {
            let manifest =
                Manifest { cluster_id: "0f".repeat(16), revision, time_ms: revision, ..Manifest::default() };
            Upload::new(&location, manifest)
        };
        upload(1).finish().await.unwrap();
        let newest = upload(2).finish().await.unwrap().location;
        let peer = PeerBackups::new(Some(location), None, Some(Moment::Revision(1)), Registry::default());
        assert!(matches!(peer.find_target().await, Ok(Found::Backups(target)) if target.end.revision == 2));

        let manifest = format!("{newest}/manifest.json");
        fs::remove_file(&manifest).unwrap();
        fs::create_dir(&manifest).unwrap();
        assert!(peer.find_target().await.unwrap_err().contains(&newest));
    }
}
