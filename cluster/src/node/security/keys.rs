//! The keys of a server in a secured cluster, `DIR/secrets`: opening and renewing them.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_storage::identity::Identity;
use quorate_storage::medium::Medium;
use quorate_storage::raft_types::NodeInfo;
use quorate_storage::task::Blocking;
use quorate_tls::rustls::pki_types::UnixTime;
use quorate_tls::rustls::time_provider::TimeProvider;
use quorate_tls::{KeyError, Keyring, Subject};

use crate::clock::Clock;
use crate::key_files::{KeysOn, write_authority};
use crate::node::options::NodeOptions;
use crate::node::shared::core::Core;
use crate::subject::{hosts_of, subject_of};

/// Interval at which a server checks whether its certificate is due for renewal. It is short,
/// because the certificate may have expired while the machine was suspended.
const PERIOD: Duration = Duration::from_secs(1);
/// Pause after a failed renewal.
const RETRY: Duration = Duration::from_secs(60);

/// The node's wall clock, for the validity of certificates.
struct WallTime(Arc<dyn Clock>);

impl fmt::Debug for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallTime")
    }
}

impl TimeProvider for WallTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.0.wall())))
    }
}

/// Returns the node's wall clock for TLS.
pub(crate) fn time_of(clock: &Arc<dyn Clock>) -> Arc<dyn TimeProvider> {
    Arc::new(WallTime(Arc::clone(clock)))
}

/// Opens the keys in `dir`, and renews the certificate if it is due. After a long outage, the
/// certificates of all servers may have expired, so this needs no other server. Returns `None` if
/// the cluster is not secured.
pub(crate) async fn open(
    dir: &Path,
    info: &NodeInfo,
    clock: &Arc<dyn Clock>,
    medium: &Medium,
) -> Result<Option<Keyring>, KeyError> {
    let files = Arc::new(KeysOn(Arc::clone(&medium.fs)));
    let Some(keyring) = Keyring::open_in(files, dir, time_of(clock))? else { return Ok(None) };
    renew(&keyring, info, medium.blocking).await;
    Ok(Some(keyring))
}

/// [`write_authority`] on another thread. Only logs an error, because the server itself does not need
/// the file.
pub(crate) async fn publish_authority(keyring: Keyring, blocking: Blocking) {
    let written = blocking.run(move || write_authority(&keyring)).await;
    if let Err(error) = written.map_err(|error| KeyError::Invalid(error.to_string())).flatten() {
        tracing::warn!(%error, "cannot write the certificate of the cluster's authority for callers");
    }
}

/// Checks that the keys belong to the replica in the same directory.
pub(crate) fn check(keyring: &Keyring, identity: &Identity) -> Result<(), KeyError> {
    let Subject { cluster, node_id, name, .. } = keyring.subject();
    if (&cluster, node_id) == (&identity.cluster_id, identity.node_id) {
        return Ok(());
    }
    Err(KeyError::Invalid(format!(
        "the files `secrets` and `identity.json` in the data directory belong to different servers: {name} \
         (node {node_id} of cluster {cluster}), and {} (node {} of cluster {}). Put back the right file",
        identity.name, identity.node_id, identity.cluster_id
    )))
}

/// Renews the certificate if it is due. Returns false if that fails.
pub(crate) async fn renew(keyring: &Keyring, info: &NodeInfo, blocking: Blocking) -> bool {
    let keys = keyring.clone();
    let hosts = hosts_of(info);
    let renewed = blocking.run(move || keys.renew(&hosts)).await;
    let renewed = renewed.map_err(|error| KeyError::Invalid(error.to_string())).flatten();
    match &renewed {
        Ok(true) => tracing::info!("certificate renewed"),
        Ok(false) => {}
        // The old certificate may be valid for another ten days.
        Err(error) => tracing::error!(%error, "cannot renew the certificate of this server, retrying"),
    }
    renewed.is_ok()
}

/// Renews the certificate whenever it is due.
pub(crate) async fn watch(keyring: Keyring, core: Arc<Core>, blocking: Blocking) {
    loop {
        core.pace(PERIOD).await;
        if !renew(&keyring, &core.info, blocking).await {
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Returns the keys of a server that has only the secret, if it has that.
pub(crate) fn of_secret(options: &NodeOptions) -> Result<Option<Keyring>, KeyError> {
    let Subject { role, name, hosts, .. } = subject_of(String::new(), 0, &options.info);
    options
        .secret
        .as_ref()
        .map(|secret| secret.keyring(role, &name, hosts, time_of(&options.clock)))
        .transpose()
}
