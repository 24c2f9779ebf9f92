//! `--restore-from`: finds the newest state in a destination, and fetches it for a founding.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use futures_util::future::BoxFuture;
use quorate_backup::{BackupError, Stored};
use quorate_cluster::message::founding::Origin;
use quorate_cluster::node::Backups;
use quorate_machine::delta::Command;
use quorate_machine::{Reader, Registry};
use quorate_server::RestoreCheck;
use quorate_service::tables::Damage;
use quorate_service::{Service as _, codec};
use quorate_services::locks::{Locks, blockers};
use tokio::runtime::Handle;

use crate::cli::history::{History, Moment, state_at};
use crate::cli::output::CliError;
use crate::cli::source::{self, Source};
use crate::node::store::Store;

pub(super) struct Destination {
    location: String,
    registry: Registry,
    /// Keeps the last snapshot file.
    fetched: Mutex<Option<Source>>,
}

impl Destination {
    /// From now on, this process keeps temporary files in the data directory, unless TMPDIR is set. A
    /// container may have no other place.
    pub(super) fn new(location: &str, store: &Store, registry: &Registry) -> io::Result<Self> {
        let scratch = store.restore_dir();
        if scratch.exists() {
            fs::remove_dir_all(&scratch)?;
        }
        if std::env::var_os("TMPDIR").is_none() {
            fs::create_dir(&scratch)?;
            // It fails only if it was called before.
            let _ = tempfile::env::override_temp_dir(&scratch);
        }
        Ok(Self { location: location.to_owned(), registry: registry.clone(), fetched: Mutex::default() })
    }

    /// Returns the last backup of the newest cluster; `None` if the destination is empty.
    async fn last_backup(&self) -> Result<Option<Stored>, CliError> {
        let location = source::location(&self.location)?;
        if location.read().await?.is_some() {
            let text = format!("{location} is one backup; name the destination that contains it");
            return Err(CliError::failed(text));
        }
        let survey = match location.survey().await {
            // In S3, an empty path does not exist. A missing bucket is another error.
            Err(BackupError::Missing(_)) if location.dir().is_none() => return Ok(None),
            Err(BackupError::Missing(_)) => {
                return Err(CliError::failed(format!("{location} does not exist; mount or create it")));
            }
            survey => survey?,
        };
        if survey.complete.is_empty() && survey.unreadable.is_empty() {
            if survey.incomplete.is_empty() && !location.has_archive().await? {
                return Ok(None);
            }
            return Err(CliError::failed(format!(
                "a cluster has written to {location}, but there is no complete backup. Put one back. For an \
                 empty cluster, move the rest away"
            )));
        }
        let last = survey.complete.last().map(|(_, stored)| stored.manifest());
        last.map_or(Ok(()), |last| RestoreCheck::check_lineage(&survey, &last.cluster_id, last.revision))
            .map_err(CliError::failed)?;
        Ok(Some(survey.newest().map_err(with_way_out)?.0))
    }

    async fn origin(&self) -> Result<Option<Origin>, CliError> {
        let Some(backup) = self.last_backup().await? else { return Ok(None) };
        let cluster_id = backup.manifest().cluster_id.clone();
        Ok(Some(Origin {
            cluster_id,
            revision: History::around(backup).await?.revision_at(Moment::End).await.map_err(with_way_out)?,
        }))
    }

    async fn snapshot(&self, origin: &Origin) -> Result<PathBuf, CliError> {
        // The new cluster may have written backups by now.
        let mut backups = source::location(&self.location)?.survey().await?.complete.into_iter();
        let backup = backups.rfind(|(_, stored)| stored.manifest().cluster_id == origin.cluster_id);
        let missing =
            || CliError::failed(format!("{} has no backup of cluster {}", self.location, origin.cluster_id));
        let backup = backup.ok_or_else(missing)?.0.location().to_string();
        let (moment, registry, runtime) =
            (Moment::Revision(origin.revision), self.registry.clone(), Handle::current());
        // The replay blocks its thread, and the node must answer probes meanwhile.
        let replay = move || runtime.block_on(state_at(&backup, Some(moment), &registry, false));
        let state =
            tokio::task::spawn_blocking(replay).await.map_err(CliError::failed)?.map_err(with_way_out)?;
        state.check_services(&self.registry)?;
        Ok(self.fetched.lock().unwrap_or_else(PoisonError::into_inner).insert(state).snapshot.clone())
    }
}

/// The usual advice is to name another backup or moment, but `--restore-from` always takes the newest.
fn with_way_out(error: impl Into<CliError>) -> CliError {
    CliError::failed(format!(
        "{}. --restore-from takes only the newest state. If that is damaged, move the damaged backup \
         away, or the archive's parts from the damaged or missing one on",
        error.into().message
    ))
}

impl Backups for Destination {
    fn newest(&self) -> BoxFuture<'_, Result<Option<Origin>, String>> {
        Box::pin(async { self.origin().await.map_err(|error| error.message) })
    }

    fn fetch<'a>(&'a self, origin: &'a Origin) -> BoxFuture<'a, Result<PathBuf, String>> {
        Box::pin(async { self.snapshot(origin).await.map_err(|error| error.message) })
    }

    fn carry_over(&self, old: &Reader<'_>) -> Result<Vec<Command>, Damage> {
        let claims = old.view(Locks::NAME, blockers)?;
        Ok(claims.iter().map(|claim| Command::sessionless(Locks::NAME, codec::encode(claim))).collect())
    }
}
