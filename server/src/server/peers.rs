//! The peers and the secret with which a node founds or joins its cluster. This is internal to Quorate.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_cluster::node::{Assembly, Backups, Node};
use quorate_cluster::transport::tls::Handshakes;
use quorate_ports::client::Keys;
use quorate_resolver::Resolver;
use quorate_tls::{ClusterSecret, KeyError};

use super::bound::Bound;
use super::builder::Builder;
use super::error::ServerError;
use crate::{http, redis};

/// What a server would need to return after the loss of its disk. Its checkup tests that.
#[derive(Debug, Clone, Default)]
pub struct WayBack {
    /// The node's `--peers`, if it has any.
    pub peers: Vec<String>,
    /// The node's `--secret-file`.
    pub secret_file: Option<PathBuf>,
}

impl WayBack {
    /// Returns the names of the members that the peers lack. If all peers lose their disks, they would
    /// found a second cluster beside these.
    pub(crate) async fn unlisted(&self, node: &Node) -> Vec<String> {
        let mut unlisted = Vec::new();
        let may_lack = |peer: &String| !self.peers.is_empty() && !self.peers.contains(peer);
        for member in node.members().into_values().filter(|member| may_lack(&member.peer)) {
            let (known, mut is_listed) = (addresses(&member.peer).await, false);
            for peer in &self.peers {
                is_listed = is_listed || addresses(peer).await.iter().any(|address| known.contains(address));
            }
            unlisted.extend((!is_listed).then_some(member.name));
        }
        unlisted
    }

    /// Says what is wrong with the secret. It reads the file again, which may have been replaced.
    pub(crate) async fn secret_error(&self, node: &Node) -> Option<String> {
        let (file, keyring) = (self.secret_file.clone()?, node.keyring()?.clone());
        let check = move || match ClusterSecret::read(&file) {
            Ok(secret) if secret.is_current(&keyring) => None,
            Ok(_) => Some(format!("{} has another CA than the cluster", file.display())),
            // A node that root starts reads the file before it switches users.
            Err(KeyError::Io { error, .. }) if error.kind() == ErrorKind::PermissionDenied => None,
            Err(error) => Some(error.to_string()),
        };
        node.state().blocking().run(check).await.ok().flatten()
    }
}

async fn addresses(peer: &str) -> Vec<SocketAddr> {
    Resolver::system().socket_addresses(peer).await.unwrap_or_default()
}

impl Builder {
    /// The secret with which the server joins or rejoins, without a token. This method is not stable.
    #[doc(hidden)]
    pub fn secret(self, secret: Option<ClusterSecret>) -> Self {
        Self { secret, ..self }
    }

    /// This method is not stable.
    #[doc(hidden)]
    pub fn way_back(self, way_back: WayBack) -> Self {
        Self { way_back, ..self }
    }
}

impl Bound {
    /// Gives the empty data directory a replica, as [`Assembly`] describes, and closes the ports.
    /// `/healthz` answers meanwhile. This method is not stable.
    #[doc(hidden)]
    pub async fn assemble(self, backups: Option<Arc<dyn Backups>>) -> Result<(), ServerError> {
        let Self { options, info, listener, peer_listener, redis_listeners, .. } = self;
        let http_options = options.http_options(&info, &Keys::default(), false, None, Default::default())?;
        let assembly =
            Assembly::new(options.node_options(info, peer_listener, Handshakes::default()), backups)?;
        let keys = assembly.keyring().cloned();
        let (is_secured, medium) = (keys.is_some(), &options.host.medium);
        let doing = "has no data, and is waiting for its peers";
        tokio::select! {
            biased;
            assembled = assembly.run() => Ok(assembled?),
            never = http::starting::answer(&listener, doing, medium, &options.data, keys, &http_options) => match never {},
            never = redis::refuse(&redis_listeners, is_secured) => match never {},
        }
    }
}
