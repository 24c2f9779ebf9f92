//! The argument SRC of `backup verify` and `cluster restore`: a backup or a snapshot file.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use quorate_api::backup::{Backup, Manifest};
use quorate_backup::{BackupError, Location, Stored, Survey};
use quorate_machine::Registry;
use quorate_storage::offline::{self, Replay};
use quorate_storage::snapshot;
use quorate_text::shell;
use tempfile::TempDir;

use super::output::{CliError, Output};
use super::status::utc;
use crate::config;

/// A backup whose checksums are intact, as a snapshot file on this machine.
pub(super) struct Source {
    /// A snapshot file has no manifest, so its cluster id and its services are empty.
    pub(super) backup: Backup,
    /// The logged time of the state.
    pub(super) logged_ms: u64,
    pub(super) snapshot: PathBuf,
    scratch: TempDir,
}

/// Makes a path absolute, because a server has another working directory. A URL stays unchanged.
pub(super) fn absolute(text: &str) -> Result<String, CliError> {
    let text = quorate_text::trim(text);
    if text.contains("://") {
        return Ok(text.to_owned());
    }
    // The message omits the text, because it may contain a password.
    if resembles_url(text) {
        return Err(CliError::usage(
            "the location looks like a mistyped URL. Write s3://BUCKET/PATH or file:///PATH, or begin a \
             path with ./",
        ));
    }
    let path = config::path(text).map_err(CliError::usage)?;
    Ok(std::path::absolute(path).map_err(CliError::usage)?.display().to_string())
}

/// Whether a relative path was probably meant as a URL, or as a path on another machine.
fn resembles_url(text: &str) -> bool {
    let (first, rest) = text.split_once(['/', '\\']).unwrap_or((text, ""));
    let scheme = first.split([':', ';']).next().unwrap_or(first).to_ascii_lowercase();
    let is_scheme = ["s3", "s3a", "s3n", "gs", "file", "http", "https"].contains(&scheme.as_str());
    first.ends_with(':')
        || first.contains('@') && first.contains(':')
        || is_scheme && (first.len() > scheme.len() || rest.starts_with('/'))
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

pub(super) fn no_room(error: io::Error) -> CliError {
    CliError::failed(format!(
        "cannot use the temporary directory: {error}. Set TMPDIR to a directory with enough room"
    ))
}

/// Fails if a destination has backups of several clusters. The newest one may then be the wrong one.
pub(super) async fn check_one_cluster(text: &str) -> Result<(), CliError> {
    let location = location(text)?;
    if location.dir().is_some_and(Path::is_file) {
        return Ok(());
    }
    let Survey { complete, unreadable, .. } = location.survey().await?;
    let entries = unreadable.iter().map(|(entry, _)| entry).chain(complete.iter().map(|(entry, _)| entry));
    let newest: BTreeMap<_, _> =
        entries.map(|entry| (entry.cluster(), shell::quote(entry.location().to_string()))).collect();
    if newest.len() <= 1 {
        return Ok(());
    }
    let newest = Vec::from_iter(newest.into_values()).join("\n  ");
    Err(CliError::failed(format!(
        "{text} has backups of several clusters, so name one backup. With `--at end`, a restore or an \
         export also replays its archive. The newest of each cluster:\n  {newest}"
    )))
}

/// What SRC names.
pub(super) enum Found {
    /// A snapshot file.
    File(PathBuf),
    /// One backup.
    Named(Stored),
    /// A destination, with its newest backup.
    Newest(Stored),
}

/// Looks SRC up. Warns about the backups that it cannot compare.
pub(super) async fn find(text: &str) -> Result<Found, CliError> {
    let location = location(text)?;
    if let Some(file) = location.dir().filter(|path| path.is_file()) {
        return Ok(Found::File(file.to_owned()));
    }
    if let Some(stored) = location.read().await? {
        return Ok(Found::Named(stored));
    }
    let (stored, skipped) = location.survey().await?.newest()?;
    for error in skipped {
        Output::note(&format!("warning: skipped a backup that seems to be older: {error}"));
    }
    Ok(Found::Newest(stored))
}

impl Source {
    /// Checks a snapshot file that the user knows as `text`.
    pub(super) fn of_file(file: &Path, text: &str) -> Result<Self, CliError> {
        let backup = read_snapshot(file, text)?;
        Ok(Self {
            logged_ms: backup.manifest.time_ms,
            backup,
            snapshot: file.to_owned(),
            scratch: scratch()?,
        })
    }

    pub(super) async fn fetch(stored: &Stored) -> Result<Self, CliError> {
        let scratch = scratch()?;
        let snapshot = scratch.path().join("snapshot");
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
        Ok(Self { backup, logged_ms: found.time_ms, snapshot, scratch })
    }

    /// A service of the backup that this program does not have.
    pub(super) fn lacking_service(&self, registry: &Registry) -> Option<String> {
        self.backup.manifest.services.keys().find(|name| registry.get(name).is_none()).cloned()
    }

    /// Fails unless this program has all services of the backup.
    pub(super) fn check_services(&self, registry: &Registry) -> Result<(), CliError> {
        self.lacking_service(registry).map_or(Ok(()), |name| {
            Err(CliError::failed(format!(
                "this program lacks the service {name}. Restore the backup with the program that the servers run"
            )))
        })
    }

    /// Builds the tables, and compares their hash with the manifest's.
    pub(super) fn load(&self, registry: &Registry) -> Result<Replay, CliError> {
        self.check_services(registry)?;
        Replay::load(&self.scratch.path().join("tables"), registry.clone(), &self.snapshot)
            .map_err(|error| self.cannot_build(&error))
    }

    /// Continues with the later state in `replay`, which [`Self::load`] has returned.
    pub(super) fn replaced_by(mut self, replay: Replay) -> Result<Self, CliError> {
        let meta = replay.save(&self.snapshot).map_err(no_room)?;
        std::fs::remove_dir_all(self.scratch.path().join("tables")).map_err(no_room)?;
        self.backup.location += " and its archive";
        let manifest = &mut self.backup.manifest;
        (manifest.revision, manifest.time_ms, manifest.state_hash) =
            (meta.revision, meta.time, format!("{:032x}", meta.hash));
        Ok(Self { logged_ms: meta.time, ..self })
    }

    /// Like [`Self::load`], for a program that need not have the services.
    pub(super) fn rebuild(&self) -> Result<(), CliError> {
        offline::rebuild(&self.snapshot, &self.scratch.path().join("tables"))
            .map(drop)
            .map_err(|error| self.cannot_build(&error))
    }

    fn cannot_build(&self, error: &io::Error) -> CliError {
        CliError::failed(format!("cannot rebuild the tables of {} in TMPDIR: {error}", self.backup.location))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_does_not_become_a_directory() {
        let mistyped = ["s3:/b/x", "S3:b/x", "s3//b/x", "s3;//b", r"s3:\\b", " s3:/b", "gs:/b", "file:x"];
        for text in mistyped.into_iter().chain(["nas:/backups", "me@nas:backups", ""]) {
            assert!(absolute(text).is_err(), "{text}");
        }
        for text in ["backups", "s3", "s3/x", "./s3:/x", "backups-12:00", "/a/b:"] {
            assert_eq!(absolute(text).unwrap(), std::path::absolute(text).unwrap().to_str().unwrap());
        }
        assert!(!absolute("~/backups").is_ok_and(|path| path.ends_with("/~/backups")));
        assert_eq!(absolute("\u{feff} s3://b/x\r").unwrap(), "s3://b/x");
    }
}
