//! The argument SRC of `backup verify` and `cluster restore`: a backup or a snapshot file.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use quorate_api::backup::{Backup, Manifest};
use quorate_backup::{BackupError, Location};
use quorate_storage::{offline, snapshot};
use tempfile::TempDir;

use super::output::CliError;
use super::status::utc;
use crate::config;

/// A backup whose checksums are intact, as a snapshot file on this machine.
pub(super) struct Source {
    /// A snapshot file has no manifest, so its cluster id and its services are empty.
    pub(super) backup: Backup,
    pub(super) snapshot: PathBuf,
    scratch: TempDir,
}

/// Makes a path absolute, because a server has another working directory. A URL stays unchanged.
pub(super) fn absolute(text: &str) -> Result<String, CliError> {
    if text.contains("://") {
        return Ok(text.to_owned());
    }
    Ok(std::path::absolute(text).map_err(CliError::usage)?.display().to_string())
}

pub(super) fn location(text: &str) -> Result<Location, CliError> {
    Ok(Location::open(&absolute(text)?, &config::backup_credentials())?)
}

/// Creates a temporary directory that only this user can read.
pub(super) fn scratch() -> Result<TempDir, CliError> {
    tempfile::Builder::new()
        .prefix("quorate-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .map_err(no_room)
}

fn no_room(error: io::Error) -> CliError {
    CliError::failed(format!(
        "cannot use the temporary directory: {error}. Set TMPDIR to a directory with enough room"
    ))
}

/// Fails if a destination has backups of several clusters. The newest one may then be the wrong one.
pub(super) async fn check_one_cluster(text: &str) -> Result<(), CliError> {
    let entries = location(text)?.list().await?;
    let newest: BTreeMap<_, _> =
        entries.iter().map(|entry| (entry.cluster(), entry.location().to_string())).collect();
    if newest.len() <= 1 {
        return Ok(());
    }
    let newest = Vec::from_iter(newest.into_values()).join("\n  ");
    Err(CliError::failed(format!(
        "{text} has backups of several clusters, so name one backup. The newest of each cluster:\n  {newest}"
    )))
}

impl Source {
    pub(super) async fn fetch(text: &str) -> Result<Self, CliError> {
        let (location, scratch) = (location(text)?, scratch()?);
        if let Some(file) = location.dir().filter(|path| path.is_file()) {
            return Ok(Self { backup: read_snapshot(file, text)?, snapshot: file.to_owned(), scratch });
        }
        let (stored, snapshot) = (location.newest().await?, scratch.path().join("snapshot"));
        match stored.fetch(tokio::fs::File::create(&snapshot).await.map_err(no_room)?).await {
            Err(BackupError::Local(error)) => return Err(no_room(error)),
            fetched => fetched?,
        }
        let backup = stored.describe();
        let found = read_snapshot(&snapshot, &backup.location)?.manifest;
        if (found.revision, &found.state_hash) != (backup.manifest.revision, &backup.manifest.state_hash) {
            let cause = "its data does not match its manifest".to_owned();
            return Err(BackupError::Damaged { location: backup.location, cause }.into());
        }
        Ok(Self { backup, snapshot, scratch })
    }

    /// Builds the tables as a restore would, and compares their hash with the manifest's.
    pub(super) fn rebuild(&self) -> Result<(), CliError> {
        offline::rebuild(&self.snapshot, &self.scratch.path().join("tables")).map(drop).map_err(|error| {
            CliError::failed(format!(
                "cannot rebuild the tables of {} in TMPDIR: {error}",
                self.backup.location
            ))
        })
    }
}

/// Checks and describes a snapshot file that the user knows as `location`.
fn read_snapshot(file: &Path, location: &str) -> Result<Backup, CliError> {
    let read = snapshot::verify(file).and_then(|meta| Ok((meta, file.metadata()?.len())));
    let (meta, bytes) = read.map_err(|error| CliError::failed(format!("cannot use {location}: {error}")))?;
    let state_hash = format!("{:032x}", meta.hash);
    let manifest =
        Manifest { revision: meta.revision, state_hash, time_ms: meta.time, ..Manifest::default() };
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
        )
    }
}
