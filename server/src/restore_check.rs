//! Checks what a node would need after the loss of its disk. This is internal to Quorate.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_cluster::node::{Consent, Node};
use quorate_resolver::Resolver;
use quorate_tls::{ClusterSecret, KeyError};

/// What a server would need to return after the loss of its disk. Its checkup tests that.
#[derive(Debug, Clone, Default)]
pub struct RestoreCheck {
    /// The node's `--peers`, if it has any.
    pub peers: Vec<String>,
    /// The node's `--secret-file`.
    pub secret_file: Option<PathBuf>,
    /// The node's `--restore-from`.
    pub restore_from: Option<String>,
    /// Its `--restore-mode` and `--replaces`.
    pub consent: Consent,
    /// Whether the node was started with `--peers`, but has `--restore-from` only from its data directory.
    pub is_only_stored: bool,
}

impl RestoreCheck {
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

    /// Says why the node would not read its `--restore-from` at all.
    pub(crate) fn flag_error(&self) -> Option<String> {
        if !self.is_only_stored {
            return None;
        }
        let from = self.restore_from.as_ref()?;
        Some(format!(
            "--restore-from {from} is only stored in the data directory. After the loss of all disks, the peers would \
             bootstrap an empty cluster. Pass the flag at every start, or remove it with --restore-from none"
        ))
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
