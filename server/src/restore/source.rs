//! A state as a snapshot file on this machine.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use quorate_api::backup::{Backup, Manifest};
use quorate_backup::{BackupError, Stored};
use quorate_machine::{Reader, Registry};
use quorate_service::tables::Damage;
use quorate_storage::offline::{self, Replay};
use quorate_storage::snapshot;
use tempfile::TempDir;

use super::error::RestoreError;
use super::moment::utc;

/// A backup whose checksums are intact.
pub struct Source {
    /// A snapshot file has no manifest, so its services are empty. So is the cluster id of an older file.
    pub backup: Backup,
    /// The name of its cluster.
    pub cluster_name: Option<String>,
    /// The logged time of the state.
    pub logged_ms: u64,
    /// The revision before any replay. The membership in the file is that old.
    pub(super) base_revision: u64,
    /// The file.
    pub snapshot: PathBuf,
    /// What a person should know about this state.
    pub notes: Vec<String>,
    scratch: TempDir,
}

/// Creates a temporary directory that only this user can read.
pub fn scratch() -> Result<TempDir, RestoreError> {
    tempfile::Builder::new()
        .prefix("quorate-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .map_err(RestoreError::Scratch)
}

impl Source {
    /// Checks a snapshot file that the user knows as `text`.
    pub fn of_file(file: &Path, text: &str) -> Result<Self, RestoreError> {
        let backup = read_snapshot(file, text)?;
        Ok(Self {
            logged_ms: backup.manifest.time_ms,
            base_revision: backup.manifest.revision,
            backup,
            cluster_name: None,
            notes: Vec::new(),
            snapshot: file.to_owned(),
            scratch: scratch()?,
        })
    }

    /// Downloads and checks a backup.
    pub async fn fetch(stored: &Stored) -> Result<Self, RestoreError> {
        let scratch = scratch()?;
        let snapshot = scratch.path().join("snapshot");
        match stored.fetch(tokio::fs::File::create(&snapshot).await.map_err(RestoreError::Scratch)?).await {
            Err(BackupError::Local(error)) => return Err(RestoreError::Scratch(error)),
            fetched => fetched?,
        }
        let backup = stored.describe();
        let found = read_snapshot(&snapshot, &backup.location)?.manifest;
        if (found.revision, &found.state_hash) != (backup.manifest.revision, &backup.manifest.state_hash) {
            let cause = "its data does not match its manifest".to_owned();
            return Err(BackupError::Damaged { location: backup.location, cause }.into());
        }
        let cluster_name = stored.cluster_name().map(str::to_owned);
        Ok(Self {
            backup,
            cluster_name,
            logged_ms: found.time_ms,
            base_revision: found.revision,
            snapshot,
            notes: Vec::new(),
            scratch,
        })
    }

    /// A service of the backup that this program does not have.
    pub fn lacking_service(&self, registry: &Registry) -> Option<String> {
        self.backup.manifest.services.keys().find(|name| registry.get(name).is_none()).cloned()
    }

    /// Fails unless this program has all services of the backup.
    pub fn check_services(&self, registry: &Registry) -> Result<(), RestoreError> {
        self.lacking_service(registry).map_or(Ok(()), |name| Err(RestoreError::LacksService(name)))
    }

    /// Builds the tables, and compares their hash with the manifest's.
    pub fn load(&self, registry: &Registry) -> Result<Replay, RestoreError> {
        self.check_services(registry)?;
        Replay::load(&self.scratch.path().join("tables"), registry.clone(), &self.snapshot)
            .map_err(|error| self.cannot_build(error))
    }

    /// Continues with the later state in `replay`, which [`Self::load`] has returned.
    pub fn replaced_by(mut self, replay: Replay) -> Result<Self, RestoreError> {
        // Otherwise the disk would need space for a third copy of the data.
        std::fs::remove_file(&self.snapshot).map_err(RestoreError::Scratch)?;
        let meta = replay.save(&self.snapshot).map_err(RestoreError::Scratch)?;
        self.remove_tables()?;
        if meta.revision > self.backup.manifest.revision {
            self.backup.location += " and its archive";
        }
        let manifest = &mut self.backup.manifest;
        (manifest.revision, manifest.time_ms, manifest.state_hash) =
            (meta.revision, meta.time, format!("{:032x}", meta.hash));
        Ok(Self { logged_ms: meta.time, ..self })
    }

    /// Builds the tables only to read them.
    pub(super) fn read_state<T>(
        &self,
        registry: &Registry,
        read: impl FnOnce(&Reader<'_>) -> Result<T, Damage>,
    ) -> Result<T, RestoreError> {
        let found = self.load(registry).and_then(|replay| Ok(read(&replay.reader())?));
        let removed = self.remove_tables();
        found.and_then(|found| removed.map(|()| found))
    }

    fn remove_tables(&self) -> Result<(), RestoreError> {
        std::fs::remove_dir_all(self.scratch.path().join("tables")).map_err(RestoreError::Scratch)
    }

    /// Like [`Self::load`], for a program that need not have the services.
    pub fn rebuild(&self) -> Result<(), RestoreError> {
        offline::rebuild(&self.snapshot, &self.scratch.path().join("tables"))
            .map(drop)
            .map_err(|error| self.cannot_build(error))
    }

    fn cannot_build(&self, error: io::Error) -> RestoreError {
        RestoreError::Tables(self.backup.location.clone(), error)
    }
}

/// Checks and describes a snapshot file that the user knows as `location`.
fn read_snapshot(file: &Path, location: &str) -> Result<Backup, RestoreError> {
    let read = || Ok((snapshot::verify(file)?, snapshot::read_cluster_id(file)?, file.metadata()?.len()));
    let (meta, cluster_id, bytes) =
        read().map_err(|error| RestoreError::Snapshot(location.to_owned(), error))?;
    let manifest = Manifest {
        cluster_id: cluster_id.unwrap_or_default(),
        revision: meta.revision,
        state_hash: format!("{:032x}", meta.hash),
        time_ms: meta.time,
        ..Manifest::default()
    };
    Ok(Backup { location: location.to_owned(), bytes, manifest })
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Manifest { revision, state_hash, time_ms, .. } = &self.backup.manifest;
        write!(
            f,
            "{}: revision {revision} of {} UTC, state hash {state_hash}",
            self.backup.location,
            utc(*time_ms)
        )?;
        self.cluster_name.iter().try_for_each(|name| write!(f, ", cluster {}", name.escape_debug()))
    }
}
