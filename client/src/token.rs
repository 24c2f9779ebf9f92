//! The client's access token. If a server refuses it, the client reads it again from its file.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::HeaderValue;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// How long a file may keep a refused token. A rotation changes the cluster first, and the file later.
const ROTATION: Duration = Duration::from_secs(10);

/// Reads the current token or CA certificate from where it is stored.
#[derive(Clone)]
pub struct CredentialSource(Arc<dyn Fn() -> Option<String> + Send + Sync>);

impl CredentialSource {
    /// `read` may block. It returns `None` while there is none.
    pub fn new(read: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Self(Arc::new(read))
    }

    /// Returns `None` unless this is a regular file: a pipe can be read only once.
    pub fn file(path: PathBuf) -> Option<Self> {
        // The program may change its directory.
        let path = std::path::absolute(path).ok().filter(|path| path.is_file())?;
        Some(Self::new(move || quorate_text::read_tidy(&path).ok().filter(|text| !text.is_empty())))
    }

    pub(crate) async fn read(&self) -> Option<String> {
        let read = Arc::clone(&self.0);
        spawn_blocking(move || read()).await.ok().flatten()
    }
}

impl fmt::Debug for CredentialSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialSource").finish_non_exhaustive()
    }
}

/// The token that all requests of a client share.
#[derive(Debug)]
pub(crate) struct Token {
    current: Mutex<Current>,
    source: Option<CredentialSource>,
}

#[derive(Debug)]
struct Current {
    header: HeaderValue,
    /// The first refusal since the token was read, or last accepted.
    refused_since: Option<Instant>,
}

impl Token {
    /// Returns `None` if the token cannot be part of a header.
    pub(crate) fn new(token: &str, source: Option<CredentialSource>) -> Option<Self> {
        Some(Self { current: Mutex::new(Current { header: header(token)?, refused_since: None }), source })
    }

    /// The value of the header `Authorization`.
    pub(crate) fn header(&self) -> HeaderValue {
        self.current.lock().header.clone()
    }

    /// Records that a server has accepted the token.
    pub(crate) fn accepted(&self) {
        self.current.lock().refused_since = None;
    }

    /// Reads the token again after a server has refused `sent`. Returns whether there is another one.
    pub(crate) async fn replace(&self, sent: &HeaderValue) -> bool {
        let Some(source) = &self.source else { return false };
        let stored = source.read().await.as_deref().and_then(header);
        let mut current = self.current.lock();
        // Another request may have read a newer token in the meantime.
        if current.header == sent {
            *current = match stored.filter(|stored| stored != sent) {
                Some(header) => Current { header, refused_since: None },
                None => return false,
            };
        }
        true
    }

    /// Records a refusal. Returns whether the file may still get a new token.
    pub(crate) fn refused(&self) -> bool {
        let since = *self.current.lock().refused_since.get_or_insert_with(Instant::now);
        self.source.is_some() && since.elapsed() < ROTATION
    }
}

fn header(token: &str) -> Option<HeaderValue> {
    let mut header = HeaderValue::from_str(&format!("Bearer {}", quorate_text::trim(token))).ok()?;
    header.set_sensitive(true);
    Some(header)
}
