//! Keeps a copy of a node's data directory from starting, before it contacts anybody.

use std::collections::BTreeSet;
use std::path::Path;
use std::slice;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_cluster::node::{CopyMark, Relocation};
use quorate_resolver::Resolver;
use quorate_storage::fs::Os;
use quorate_storage::identity::Identity;
use quorate_text::shell;
use quorate_tls::{ClusterSecret, Keyring};

use crate::cli::connection::connect::runtime;
use crate::cli::text::output::CliError;
use crate::node::store::{Settings, Store};

/// Fails if `data` is a known or a suspected copy. `confirmed` is the list of `--confirm-move`.
pub(super) fn check(
    settings: &Settings,
    data: &Path,
    secret: Option<&ClusterSecret>,
    confirmed: &[String],
) -> Result<(), CliError> {
    // The server names any damage of this file when it starts.
    if let Ok(Some(identity)) = Identity::read(data) {
        CopyMark::of(Arc::new(Os), data, identity.node_id).check_absent().map_err(CliError::usage)?;
    }
    let store = Store::of(data);
    let Ok(Some(stored)) = store.settings() else { return Ok(()) };
    let has_moved = has_moved(&stored, settings);
    if !settings.founds || !has_moved && stored.join == settings.join || confirmed == settings.join {
        return Ok(());
    }
    let before = stored.addresses.public(stored.addresses.ports.peers);
    let members = store.members().into_iter().filter(|member| member.name != stored.name);
    let mut members = Vec::from_iter(members.map(|member| member.peer).chain(stored.join));
    members.retain(|peer| *peer != before);
    let keyring = Keyring::open(data).ok().flatten();
    let (members, peers, own) = runtime()?.block_on(async {
        tokio::join!(spellings(&members), spellings(&settings.join), spellings(slice::from_ref(&before)))
    });
    // A copy keeps the stored host if its unit names that, or if DNS lacks its new name. Only its new list of
    // peers then shows the move.
    if !has_moved && !own.is_disjoint(&peers) {
        return Ok(());
    }
    let has_other_secret = secret.zip(keyring).is_some_and(|(secret, keyring)| !secret.is_current(&keyring));
    if !(Relocation { members, peers, has_other_secret }).is_suspected_copy() {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "{} may be a copy: its node ran at {before}, and --peers names none of its other members. A copy could \
         take the original's vote, so the node does not start. For a separate cluster with this data, use empty \
         directories and --clone-from DEST. If the whole cluster has moved, and the old nodes will never run \
         again, add {}",
        data.display(),
        shell::flag("--confirm-move", &settings.join.join(","))
    )))
}

/// A copy on the same host needs other ports and another directory.
fn has_moved(stored: &Settings, now: &Settings) -> bool {
    let has_other_directory = stored.dir.is_some() && stored.dir != now.dir;
    stored.addresses.host != now.addresses.host
        || has_other_directory && stored.addresses.ports.peers != now.addresses.ports.peers
}

/// The peers as given and with their IP addresses, so that a change to DNS names is not taken for a copy.
async fn spellings(peers: &[String]) -> BTreeSet<String> {
    let resolved = join_all(peers.iter().map(|peer| Resolver::system().socket_addresses(peer))).await;
    let addresses = resolved.into_iter().flatten().flatten().map(|address| address.to_string());
    addresses.chain(peers.iter().cloned()).collect()
}
