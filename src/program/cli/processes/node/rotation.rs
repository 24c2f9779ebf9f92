//! Gives a node that has missed a rotation of the CA the keys of its new secret.

use std::path::Path;

use quorate_tls::{ClusterSecret, Keyring};

use crate::cli::connection::connect::runtime;
use crate::cli::text::output::CliError;
use crate::node::handshake::cluster_of;
use crate::node::store::Store;

/// Adopts the secret's CA if a server of this node's cluster uses it. So a wrong secret changes nothing.
pub(super) fn catch_up(secret: &ClusterSecret, data: &Path, peers: &[String]) -> Result<(), CliError> {
    let (Ok(Some(keyring)), Some(authority)) = (Keyring::open(data), secret.fingerprint()) else {
        return Ok(());
    };
    // Never go back: an earlier CA may be stolen, and its thief can pose as a peer.
    if secret.keys().created().as_secs() <= keyring.cluster_keys().created().as_secs() {
        return Ok(());
    }
    let members = Store::of(data).members().into_iter().map(|member| member.peer);
    let peers = Vec::from_iter(members.chain(peers.iter().cloned()));
    if runtime()?.block_on(cluster_of(authority, &peers)) == Some(keyring.subject().cluster) {
        keyring.adopt(secret.keys().clone()).map_err(CliError::failed)?;
        tracing::info!("missed a CA rotation, using the CA of the secret");
    }
    Ok(())
}
