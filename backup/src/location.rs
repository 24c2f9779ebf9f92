//! A directory, or a prefix in a bucket, and the objects in it.

use std::fmt;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path as Key;
use reqwest::Url;

use crate::error::{BackupError, StoreErrorKind};
use crate::s3::Bucket;
use crate::settings::{Credentials, is_label};
use crate::threads::Threads;
use crate::{directory, private_tmp};

/// The longest location.
const MAX_BYTES: usize = 4096;
/// How often a write or a deletion is sent if its replies are lost.
const ATTEMPTS: usize = 3;

/// A destination of backups, or one backup in it.
#[derive(Clone)]
pub struct Location {
    store: Store,
    text: String,
    threads: Threads,
}

#[derive(Clone)]
enum Store {
    Directory(PathBuf),
    S3(Arc<Bucket>, Key),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Location {
    /// Parses an absolute path, a `file://` URL or an `s3://` URL. For S3, it reads files with
    /// certificates, but sends no request yet.
    ///
    /// # Errors
    /// If the text is something else, or a setting for S3 is wrong.
    pub fn open(text: &str, credentials: &Credentials) -> Result<Self, BackupError> {
        let is_plain =
            |url: &Url| !url.authority().contains(['@', ':']) && url.query().or(url.fragment()).is_none();
        let url = parse(text).filter(is_plain).ok_or(BackupError::Invalid)?;
        let prefix = Key::from_url_path(url.path()).map_err(|_| BackupError::Invalid)?;
        let store = match (url.scheme(), url.host_str()) {
            ("file", None) => Store::Directory(url.to_file_path().map_err(|()| BackupError::Invalid)?),
            ("s3", Some(bucket)) if is_label(bucket) => {
                Store::S3(Arc::new(Bucket::open(bucket, credentials)?), prefix)
            }
            _ => return Err(BackupError::Invalid),
        };
        Ok(Self { store, text: text.trim_end_matches('/').to_owned(), threads: Threads::of(text) })
    }

    /// The directory, if the location is on this machine.
    pub fn dir(&self) -> Option<&Path> {
        match &self.store {
            Store::Directory(dir) => Some(dir),
            Store::S3(..) => None,
        }
    }

    /// The longest beginning of the directory that exists, without symbolic links, and its device.
    pub async fn existing_part(&self) -> Option<(PathBuf, u64)> {
        self.blocking(self.dir()?, |dir| directory::existing_part(&dir)).await.ok()
    }

    /// Whether the directory is in a `/tmp` that systemd deletes when this process's unit stops.
    pub async fn is_private_tmp(&self) -> bool {
        let Some((dir, _)) = self.existing_part().await else { return false };
        let mounts = self.blocking(Path::new("/proc/self/mountinfo"), fs::read).await.unwrap_or_default();
        private_tmp::contains(&String::from_utf8_lossy(&mounts), &dir)
    }

    /// A value that changes when a mount, a link or a rename puts another directory here; `None` in S3.
    pub async fn identity(&self) -> Option<(u64, u64)> {
        self.blocking(self.dir()?, |dir| directory::identity(&dir)).await.ok()
    }

    /// Fails if this is a directory that does not exist. Its volume may be unmounted.
    ///
    /// # Errors
    /// Also if the directory cannot be examined.
    pub async fn check_exists(&self) -> Result<(), BackupError> {
        let Some(dir) = self.dir() else { return Ok(()) };
        self.blocking(dir, fs::metadata).await.map(drop).map_err(|error| self.failed(error))
    }

    /// Whether `text` names this location, perhaps in another spelling.
    pub fn is_named_by(&self, text: &str) -> bool {
        let normal = |text| parse(text).map(|url| url.as_str().trim_end_matches('/').to_owned());
        normal(text) == normal(&self.text)
    }

    /// The error for a step that took longer than `limit`.
    pub fn timed_out(&self, limit: Duration) -> BackupError {
        self.failed(io::Error::other(format!("it did not answer within {limit:?}")))
    }

    pub(crate) fn child(&self, name: &str) -> Self {
        let store = match &self.store {
            Store::Directory(dir) => Store::Directory(dir.join(name)),
            Store::S3(bucket, prefix) => Store::S3(Arc::clone(bucket), prefix.clone().join(name)),
        };
        Self { store, text: format!("{self}/{name}"), threads: self.threads.clone() }
    }

    /// The location that contains this one; at the top, this one.
    pub(crate) fn parent(&self) -> Self {
        let store = match &self.store {
            Store::Directory(dir) => Store::Directory(dir.parent().unwrap_or(dir).to_owned()),
            Store::S3(bucket, prefix) => Store::S3(Arc::clone(bucket), prefix.parent().unwrap_or_default()),
        };
        Self {
            store,
            text: self.text.rsplit_once('/').map_or(&*self.text, |(parent, _)| parent).to_owned(),
            threads: self.threads.clone(),
        }
    }

    /// Writes an object durably, unless it exists with other bytes.
    pub(crate) async fn create(&self, name: &str, bytes: Bytes) -> Result<(), BackupError> {
        let mut attempt = 1;
        loop {
            let own_name = name.to_owned();
            let own_bytes = bytes.clone();
            let created = match &self.store {
                Store::Directory(dir) => {
                    self.blocking(dir, move |dir| directory::create(&dir, &own_name, &own_bytes)).await
                }
                Store::S3(bucket, prefix) => bucket.create(&prefix.clone().join(name), own_bytes).await,
            };
            let Err(error) = created else { return Ok(()) };
            if !matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::Interrupted) {
                return Err(self.failed(error));
            }
            // If only a reply was lost, the object is there, and a repeated request finds it in its way.
            match self.get(name, bytes.len() as u64).await {
                Ok(Some(found)) if found == bytes => return Ok(()),
                Ok(None) if attempt < ATTEMPTS => attempt += 1,
                _ => return Err(self.failed(error)),
            }
        }
    }

    /// Reads an object. One with more than `limit` bytes is damaged, and is not read.
    pub(crate) async fn get(&self, name: &str, limit: u64) -> Result<Option<Bytes>, BackupError> {
        let read = match &self.child(name).store {
            Store::Directory(path) => {
                self.blocking(path, move |path| directory::read(&path, limit)).await.map(Bytes::from)
            }
            Store::S3(bucket, key) => bucket.read(key, limit).await,
        };
        match read {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                Err(self.damaged(format!("{name} is too large: its limit is {limit} bytes")))
            }
            Err(error) => Err(self.failed(error)),
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), BackupError> {
        self.try_delete(name).await.map_err(|error| self.failed(error))
    }

    pub(crate) async fn try_delete(&self, name: &str) -> io::Result<()> {
        let mut attempt = 1;
        loop {
            let deleted = match &self.child(name).store {
                Store::Directory(path) => self.blocking(path, fs::remove_file).await,
                Store::S3(bucket, key) => bucket.delete(key).await,
            };
            match deleted {
                Err(error) if error.kind() == ErrorKind::Interrupted && attempt < ATTEMPTS => attempt += 1,
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => return Ok(()),
            }
        }
    }

    /// Checks that a read of a missing object is told apart from a failure.
    pub(crate) async fn check_reports_absence(&self) -> Result<(), BackupError> {
        match &self.store {
            Store::Directory(_) => Ok(()),
            Store::S3(bucket, prefix) => {
                bucket.check_reports_absence(prefix).await.map_err(|error| self.failed(error))
            }
        }
    }

    /// Deletes all objects here.
    pub(crate) async fn clear(&self) -> Result<(), BackupError> {
        match &self.store {
            Store::Directory(dir) => {
                self.blocking(dir, fs::remove_dir_all).await.map_err(|error| self.failed(error))
            }
            Store::S3(bucket, prefix) => {
                for object in bucket.list(prefix).await.map_err(|error| self.failed(error))?.objects {
                    self.delete(object.location.filename().unwrap_or_default()).await?;
                }
                Ok(())
            }
        }
    }

    /// Removes the directory, unless it has a file or cannot be removed.
    pub(crate) async fn remove_if_empty(&self) {
        if let Some(dir) = self.dir() {
            let _ = self.blocking(dir, fs::remove_dir).await;
        }
    }

    /// Returns the names of the folders here. In S3, a path exists if an object is below it.
    pub(crate) async fn folders(&self) -> Result<Vec<String>, BackupError> {
        let missing = || BackupError::Missing(self.to_string());
        match &self.store {
            Store::Directory(dir) => {
                match self.blocking(dir, |dir| directory::entries(&dir, Metadata::is_dir)).await {
                    Err(error) if error.kind() == ErrorKind::NotFound => Err(missing()),
                    Err(error) => Err(self.failed(error)),
                    Ok(folders) => Ok(folders.into_iter().map(|(name, _)| name).collect()),
                }
            }
            Store::S3(bucket, prefix) => {
                let found = bucket.list(prefix).await.map_err(|error| self.failed(error))?;
                if found.objects.is_empty() && found.common_prefixes.is_empty() && *prefix != Key::default() {
                    return Err(missing());
                }
                Ok(found.common_prefixes.iter().filter_map(Key::filename).map(str::to_owned).collect())
            }
        }
    }

    /// Returns the names and the sizes of the objects here.
    pub(crate) async fn objects(&self) -> Result<Vec<(String, u64)>, BackupError> {
        let listed = match &self.store {
            Store::Directory(dir) => {
                self.blocking(dir, |dir| directory::entries(&dir, Metadata::is_file)).await
            }
            Store::S3(bucket, prefix) => bucket.list(prefix).await.map(|found| {
                found
                    .objects
                    .iter()
                    .filter_map(|object| Some((object.location.filename()?.to_owned(), object.size)))
                    .collect()
            }),
        };
        match listed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(|error| self.failed(error)),
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = path.to_owned();
        self.threads.run(move || work(path)).await
    }

    pub(crate) fn damaged(&self, cause: impl ToString) -> BackupError {
        BackupError::Damaged { location: self.to_string(), cause: cause.to_string() }
    }

    pub(crate) fn failed(&self, cause: io::Error) -> BackupError {
        let kind = StoreErrorKind::of(&cause);
        let cause = match &self.store {
            Store::S3(bucket, _) if bucket.uses_role => format!(
                "{cause}. AWS_ACCESS_KEY_ID is not set, so the credentials must come from the machine's IAM role"
            ),
            _ => cause.to_string(),
        };
        BackupError::Store { location: self.to_string(), kind, cause }
    }
}

fn parse(text: &str) -> Option<Url> {
    if text.len() > MAX_BYTES || text.contains(char::is_control) {
        return None;
    }
    if text.starts_with('/') {
        // Parsing resolves `..`.
        return Url::from_file_path(text).ok()?.as_str().parse().ok();
    }
    // The parser would read `file:backups` as `/backups`.
    let (_scheme, path) = text.split_once(':')?;
    if path.starts_with('/') { Url::parse(text).ok() } else { None }
}
