//! The keys of this host's server or witness. Its detectors and the manager use them, too.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::key_files::KeysOn;
use quorate_ports::client::{Client, Keys};
use quorate_storage::identity::Identity;
use quorate_storage::medium::Medium;
use quorate_storage::task::Blocking;
use quorate_tls::rustls::time_provider::DefaultTimeProvider;
use quorate_tls::{KeyError, Keyring};
use tokio::time::sleep;

use super::DetectorError;
use crate::host::Host;

/// How often to check whether a server that joins has got its keys.
const JOINING: Duration = Duration::from_millis(200);
/// How often to check whether the server has a new certificate. If the server has joined again, the
/// others refuse its old one.
const RENEWAL: Duration = Duration::from_secs(5);

/// What the directory of a server says about its cluster.
enum Found {
    Secured(Keyring),
    NotSecured,
    /// The server has not joined yet.
    Nothing,
}

fn read(medium: &Medium, dir: &Path) -> Result<Option<Keyring>, KeyError> {
    Keyring::open_in(Arc::new(KeysOn(Arc::clone(&medium.fs))), dir, Arc::new(DefaultTimeProvider))
}

fn read_dir(medium: &Medium, dir: &Path) -> Result<Found, KeyError> {
    // Read first, because a server that joins gets its keys before its identity.
    let has_joined = !matches!(Identity::read_on(&*medium.fs, dir), Ok(None));
    Ok(match read(medium, dir)? {
        Some(keyring) => Found::Secured(keyring),
        None if has_joined => Found::NotSecured,
        None => Found::Nothing,
    })
}

fn unusable(dir: &Path) -> impl FnOnce(KeyError) -> DetectorError {
    let dir = dir.display().to_string();
    move |error| DetectorError::Keys(dir, error)
}

/// Reads the keys of the server with the directory `dir`, if it has some now.
///
/// # Errors
/// [`DetectorError::Keys`] if the keys are damaged.
pub(crate) fn open(medium: &Medium, dir: &Path) -> Result<Option<Keyring>, DetectorError> {
    read(medium, dir).map_err(unusable(dir))
}

/// Reads the keys of the server with the directory `dir`. Returns `None` if the cluster is not
/// secured. If the server has not joined yet, `waits` says whether to wait until it has.
///
/// # Errors
/// [`DetectorError::Keys`] if the keys are damaged.
pub(crate) async fn find(medium: &Medium, dir: &Path, waits: bool) -> Result<Option<Keyring>, DetectorError> {
    let mut is_waiting = false;
    loop {
        let (own_medium, path) = (medium.clone(), dir.to_owned());
        // The disk may hang, and this process must go on.
        let found = medium.blocking.run(move || read_dir(&own_medium, &path)).await;
        let found = found.map_err(|error| DetectorError::System { what: "cannot read keys", error })?;
        match found.map_err(unusable(dir))? {
            Found::Secured(keyring) => return Ok(Some(keyring)),
            Found::NotSecured => return Ok(None),
            Found::Nothing if !waits => return Ok(None),
            Found::Nothing => {}
        }
        if !is_waiting {
            is_waiting = true;
            tracing::info!(dir = %dir.display(), "waiting until the server has joined and has keys");
        }
        sleep(JOINING).await;
    }
}

/// Uses renewed certificates. Another process, the server, renews them.
pub(crate) async fn follow(keyring: Option<Keyring>) -> Infallible {
    let Some(keyring) = keyring else { return std::future::pending().await };
    loop {
        sleep(RENEWAL).await;
        let reloaded = keyring.clone();
        match Blocking::Pool.run(move || reloaded.reload()).await {
            Ok(Ok(true)) => tracing::info!("using the renewed certificate of this host's server"),
            Ok(Ok(false)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot read the keys of this host's server, retrying"),
            Err(error) => tracing::warn!(%error, "cannot read the keys of this host's server, retrying"),
        }
    }
}

/// Creates an HTTP client for requests to the other processes. It uses `keys` from when they are
/// set.
pub(crate) fn client(host: &impl Host, keys: &Keys) -> Result<Client, DetectorError> {
    let failed = |error| DetectorError::System {
        what: "cannot make an HTTP client",
        error: std::io::Error::other(error),
    };
    host.client(keys.clone()).map_err(failed)
}

/// Returns keys that are set already, if there are some.
pub(crate) fn known(keyring: Option<&Keyring>) -> Keys {
    let keys = Keys::default();
    if let Some(keyring) = keyring {
        // It is new, so nobody else has set it.
        let _ = keys.set(keyring.clone());
    }
    keys
}
