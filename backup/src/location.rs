//! A directory, or a prefix in a bucket, and the objects in it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::{ListResult, ObjectStore, ObjectStoreExt as _, PutMode, RetryConfig};
use reqwest::Url;

use crate::error::BackupError;

/// Limits for the retries of a request to S3. The default would hide a wrong address for minutes.
const RETRIES: (usize, Duration) = (5, Duration::from_secs(60));

/// The settings for S3, as pairs such as `("AWS_ACCESS_KEY_ID", …)`. Unknown names are ignored.
#[derive(Clone, Default)]
pub struct Credentials(pub Vec<(String, String)>);

/// Never prints the secrets.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// A destination of backups, or one backup in it.
#[derive(Clone)]
pub struct Location {
    store: Arc<dyn ObjectStore>,
    prefix: Key,
    text: String,
    dir: Option<PathBuf>,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Location {
    /// Parses an absolute path, a `file://` URL or an `s3://` URL. Sends no request yet.
    ///
    /// # Errors
    /// If the text is something else, or the credentials are incomplete.
    pub fn open(text: &str, credentials: &Credentials) -> Result<Self, BackupError> {
        let url = match text.starts_with('/') {
            // Parsing resolves `..`.
            true => Url::from_file_path(text).ok().and_then(|url| url.as_str().parse().ok()),
            false => Url::parse(text).ok(),
        };
        let is_plain = |url: &Url| !url.authority().contains('@') && url.query().or(url.fragment()).is_none();
        let url = url.filter(is_plain).ok_or(BackupError::Invalid)?;
        let prefix = Key::from_url_path(url.path()).map_err(|_| BackupError::Invalid)?;
        let text = text.trim_end_matches('/').to_owned();
        match (url.scheme(), url.host_str()) {
            ("file", None) => {
                let store = Arc::new(LocalFileSystem::new().with_fsync(true));
                Ok(Self { store, prefix, text, dir: url.to_file_path().ok() })
            }
            ("s3", Some(bucket)) => match s3(bucket, credentials) {
                Ok(store) => Ok(Self { store, prefix, text, dir: None }),
                Err(error) => Err(BackupError::Store { location: text, cause: error.to_string() }),
            },
            _ => Err(BackupError::Invalid),
        }
    }

    /// The directory, if the location is on this machine.
    pub fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    /// Checks that this process can write, read, list and delete objects here. `id` must be unique.
    ///
    /// # Errors
    /// The first error.
    pub async fn probe(&self, id: u64) -> Result<(), BackupError> {
        let name = format!("probe-{id}");
        self.create(&name, Bytes::from_static(b"probe")).await?;
        let read = self.get(&name).await.and(self.children().await);
        read.and(self.delete(&name).await)
    }

    pub(crate) fn child(&self, name: &str) -> Self {
        let (text, dir) = (format!("{self}/{name}"), self.dir().map(|dir| dir.join(name)));
        Self { store: Arc::clone(&self.store), prefix: self.key(name), text, dir }
    }

    /// Writes an object durably, unless it exists.
    pub(crate) async fn create(&self, name: &str, bytes: Bytes) -> Result<(), BackupError> {
        let put = self.store.put_opts(&self.key(name), bytes.into(), PutMode::Create.into()).await;
        put.map(drop).map_err(|error| self.failed(error))
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        match async { self.store.get(&self.key(name)).await?.bytes().await }.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(error)),
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), BackupError> {
        match self.store.delete(&self.key(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(error)),
        }
    }

    /// Deletes all objects here.
    pub(crate) async fn clear(&self) -> Result<(), BackupError> {
        if let Some(dir) = self.dir() {
            // Listings omit the temporary files of interrupted writes.
            return tokio::fs::remove_dir_all(dir).await.map_err(|error| self.failed(error));
        }
        for object in self.children().await?.objects {
            self.delete(object.location.filename().unwrap_or_default()).await?;
        }
        Ok(())
    }

    pub(crate) async fn children(&self) -> Result<ListResult, BackupError> {
        self.store.list_with_delimiter(Some(&self.prefix)).await.map_err(|error| self.failed(error))
    }

    pub(crate) fn damaged(&self, cause: impl ToString) -> BackupError {
        BackupError::Damaged { location: self.to_string(), cause: cause.to_string() }
    }

    fn failed(&self, cause: impl ToString) -> BackupError {
        BackupError::Store { location: self.to_string(), cause: cause.to_string() }
    }

    fn key(&self, name: &str) -> Key {
        self.prefix.clone().join(name)
    }
}

fn s3(bucket: &str, credentials: &Credentials) -> object_store::Result<Arc<dyn ObjectStore>> {
    // reqwest needs a default provider. This fails if the program has chosen one, which is as good.
    let _ = Arc::unwrap_or_clone(quorate_tls::provider()).install_default();
    let retry = RetryConfig { max_retries: RETRIES.0, retry_timeout: RETRIES.1, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::new().with_retry(retry);
    for (name, value) in &credentials.0 {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    Ok(Arc::new(builder.with_bucket_name(bucket).build()?))
}
