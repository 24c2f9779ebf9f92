//! Objects in an S3 bucket.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::{DnsFuture, DnsResolver, HttpError, HttpErrorKind};
use object_store::path::Path as Key;
use object_store::{
    ClientOptions, ListResult, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig, RetryError,
};
use quorate_resolver::Resolver;

use crate::error::{BackupError, StoreErrorKind};
use crate::format::Block;
use crate::s3_listings::CheckListings;
use crate::settings::{self, Credentials};

/// Limits for the retries of a request. The default would hide a wrong address for minutes.
const RETRIES: (usize, Duration) = (5, Duration::from_secs(60));
/// Time limit for a request that transfers a block, unless `AWS_TIMEOUT` is set.
const BLOCK_LIMIT: Duration = Duration::from_mins(5);
/// The same for all other requests.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);
/// A longer message, such as the error page of a proxy, is cut.
const MAX_MESSAGE_CHARS: usize = 2_000;
/// The name of an object that nobody writes.
const ABSENT: &str = "probe-absent";

/// The resolver of this process. The default one starts a slow look-up anew with each retry.
#[derive(Debug)]
struct SharedResolver;

impl DnsResolver for SharedResolver {
    fn resolve(&self, host: &str) -> DnsFuture {
        let host = host.to_owned();
        Box::pin(async move { Ok(Resolver::system().resolve(&host).await?) })
    }
}

/// A bucket. An error of the kind `Interrupted` means that the request may have had its effect.
pub(crate) struct Bucket {
    for_blocks: AmazonS3,
    for_others: AmazonS3,
    /// Object Lock needs a checksum with each write, but some other services reject one. This builds a
    /// client for those.
    without_checksum: AmazonS3Builder,
    /// That client, once the service has preferred it.
    fallback: OnceLock<AmazonS3>,
    credentials: Credentials,
    /// Whether the credentials come from the machine's metadata service.
    pub(crate) uses_role: bool,
}

impl Bucket {
    pub(crate) fn open(name: &str, credentials: &Credentials) -> Result<Self, BackupError> {
        // reqwest needs a default provider. This fails if the program has chosen one, which is as good.
        let _ = Arc::unwrap_or_clone(quorate_tls::provider()).install_default();
        let builder = |limit| {
            let (max_retries, retry_timeout) = RETRIES;
            let options =
                ClientOptions::new().with_timeout(limit).with_dns_resolver(Arc::new(SharedResolver));
            let builder = credentials.builder(options)?.with_http_connector(CheckListings);
            let builder =
                builder.with_retry(RetryConfig { max_retries, retry_timeout, ..RetryConfig::default() });
            // Not all services have the request that deletes many objects.
            Ok::<_, BackupError>(builder.with_bucket_name(name).with_disable_bulk_delete(true))
        };
        let build = |builder: AmazonS3Builder| {
            builder.with_checksum_algorithm(Checksum::SHA256).build().map_err(|error| {
                let message = describe(&error, credentials);
                settings::wrong(
                    credentials.quoted_in(&message).unwrap_or("AWS_*"),
                    format!("is wrong: {message}"),
                )
            })
        };
        let first = builder(REQUEST_LIMIT)?;
        let uses_role = settings::asks_metadata_service(&first);
        let for_others = build(first)?;
        let without_checksum = builder(BLOCK_LIMIT)?.with_credentials(Arc::clone(for_others.credentials()));
        let for_blocks = build(without_checksum.clone())?;
        Ok(Self {
            for_blocks,
            for_others,
            without_checksum,
            fallback: OnceLock::new(),
            credentials: credentials.clone(),
            uses_role,
        })
    }

    /// Writes an object, unless it exists.
    pub(crate) async fn create(&self, key: &Key, bytes: Bytes) -> io::Result<()> {
        if let Some(fallback) = self.fallback.get() {
            return self.put(fallback, key, bytes).await;
        }
        match self.put(self.store(key), key, bytes.clone()).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                let Ok(fallback) = self.without_checksum.clone().build() else { return Err(error) };
                self.put(&fallback, key, bytes).await?;
                self.fallback.get_or_init(|| fallback);
                Ok(())
            }
            written => written,
        }
    }

    async fn put(&self, store: &AmazonS3, key: &Key, bytes: Bytes) -> io::Result<()> {
        self.call(store.put_opts(key, bytes.into(), PutMode::Create.into())).await.map(drop)
    }

    /// Reads an object of at most `limit` bytes.
    pub(crate) async fn read(&self, key: &Key, limit: u64) -> io::Result<Bytes> {
        let found = self.call(self.store(key).get(key)).await?;
        if found.meta.size > limit {
            return Err(ErrorKind::FileTooLarge.into());
        }
        self.call(found.bytes()).await
    }

    pub(crate) async fn delete(&self, key: &Key) -> io::Result<()> {
        self.call(self.for_others.delete(key)).await
    }

    /// Never fails with `NotFound`: an empty path has an empty listing.
    pub(crate) async fn list(&self, prefix: &Key) -> io::Result<ListResult> {
        match self.call(self.for_others.list_with_delimiter(Some(prefix))).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(io::Error::other(error)),
            listed => listed,
        }
    }

    /// Checks that the service answers `NoSuchKey` for an object that does not exist below `prefix`.
    pub(crate) async fn check_reports_absence(&self, prefix: &Key) -> io::Result<()> {
        let error = match self.call(self.for_others.get(&prefix.clone().join(ABSENT))).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => error,
            Ok(_) => io::Error::other("it returns one"),
        };
        let advice = match error.kind() {
            ErrorKind::PermissionDenied => ". Allow s3:ListBucket for the whole bucket",
            _ => "",
        };
        let text = format!("it does not answer NoSuchKey for a missing object: {error}{advice}");
        Err(io::Error::new(error.kind(), text))
    }

    fn store(&self, key: &Key) -> &AmazonS3 {
        if key.extension() == Some(Block::EXTENSION) { &self.for_blocks } else { &self.for_others }
    }

    /// Converts the library's errors, and its panics: it also trusts the credentials that it fetches.
    async fn call<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        let Ok(answer) = AssertUnwindSafe(request).catch_unwind().await else {
            return Err(io::Error::other("the S3 library cannot build a request with these credentials"));
        };
        answer.map_err(|error| io::Error::new(kind_of(&error), describe(&error, &self.credentials)))
    }
}

/// Only `NoSuchKey` proves that an object is absent. The library reports any 404 as `NotFound`, also that of a
/// gateway, and that for a missing bucket.
fn kind_of(error: &object_store::Error) -> ErrorKind {
    let network = causes(error).find_map(|cause| cause.downcast_ref::<HttpError>());
    let reply = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>());
    let body = reply.and_then(RetryError::body).unwrap_or_default();
    match reply.and_then(RetryError::status).map(|status| status.as_u16()) {
        _ if matches!(error, object_store::Error::AlreadyExists { .. }) => ErrorKind::AlreadyExists,
        Some(404) if body.contains("<Code>NoSuchKey</Code>") => ErrorKind::NotFound,
        _ if body.contains("<Code>InvalidObjectState</Code>") => StoreErrorKind::COLD,
        Some(403) => ErrorKind::PermissionDenied,
        Some(400 | 501) => ErrorKind::Unsupported,
        _ if network.is_some_and(|error| error.kind() != HttpErrorKind::Connect) => ErrorKind::Interrupted,
        _ => ErrorKind::Other,
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| Error::source(*error))
}

/// Joins an error and all its causes to one line. Only the last one may say `Connection refused`.
fn describe(error: &object_store::Error, credentials: &Credentials) -> String {
    let chain = causes(error)
        .map(ToString::to_string)
        .reduce(|text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") });
    let text = credentials.redact(chain.unwrap_or_default());
    text.chars().map(|c| if quorate_text::is_hidden(c) { ' ' } else { c }).take(MAX_MESSAGE_CHARS).collect()
}
