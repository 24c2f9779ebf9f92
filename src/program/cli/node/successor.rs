//! Keeps an old disk from starting beside the cluster that was restored in its place.
//!
//! A majority of such disks would serve too, with the same CA and the same tokens. The backups alone prove
//! nothing, because a rehearsal leaves the same traces there. So the successor must also have answered as a peer.

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_backup::{Depth, Lineage, Listing, short_id};
use quorate_storage::files;
use quorate_storage::fs::Os;
use quorate_tls::Keyring;
use tokio::time::timeout;

use super::unusable;
use crate::cli::connect::runtime;
use crate::cli::output::CliError;
use crate::cli::source;
use crate::node::handshake::clusters_at;
use crate::node::store::{Settings, Store};

/// Time limit for the listing of the backups.
const LIMIT: Duration = Duration::from_secs(20);

/// Fails if a successor has taken the place of this node's cluster.
pub(super) fn check_absent(settings: &Settings, data: &Path) -> Result<(), CliError> {
    let (Some(from), Ok(Some(keyring))) = (&settings.restore_from, Keyring::open(data)) else {
        return Ok(());
    };
    let own = keyring.subject().cluster;
    // Without the mark, a supervisor would retry until the successor is down for a moment.
    let mark = Store::of(data).replaced_mark(&own);
    let is_marked = mark.exists();
    let running = runtime()?.block_on(clusters_at(keyring.fingerprint(), &settings.join));
    if !is_marked && running.iter().all(|id| *id == own) {
        return Ok(());
    }
    let listing = match runtime()?.block_on(list(from)) {
        Ok(listing) => listing,
        Err(error) if is_marked => {
            return Err(CliError::failed(format!(
                "a restore has replaced this node's cluster, and the backups cannot show whether that was undone: \
                 {}. Repair the location of --restore-from",
                error.message
            )));
        }
        // Failing backups must not stop a cluster.
        Err(_) => return Ok(()),
    };
    // If this cluster has written there since, it lives, and the lines form no chain.
    let head =
        listing.lineage().ok().filter(|chain| descends_from(chain, &own)).map(|chain| chain.head.id.as_str());
    let has_answered = |id: &str| is_marked || running.iter().any(|other| short_id(other) == id);
    let Some(successor) = head.filter(|id| *id != short_id(&own) && has_answered(id)) else {
        return if is_marked { fs::remove_file(&mark).map_err(unusable(data)) } else { Ok(()) };
    };
    files::write_atomically(&Os, &mark, b"").map_err(unusable(data))?;
    Err(CliError::failed(format!(
        "a peer has restored this node's cluster as cluster {successor}. Both would accept writes, so the node does \
         not start. To join that cluster, move {} away; it may have writes that the backups lack. To return to the \
         old disks, stop that cluster for good, and move the folders with its id out of the backup location",
        data.display()
    )))
}

/// A child still names its parent after the parent's backups were deleted.
fn descends_from(chain: &Lineage<'_>, cluster_id: &str) -> bool {
    let mut parents = chain.lines().filter_map(|line| line.ancestry()?.parent.as_ref());
    chain.includes(cluster_id) || parents.any(|parent| short_id(&parent.cluster_id) == short_id(cluster_id))
}

async fn list(from: &str) -> Result<Listing, CliError> {
    let location = source::location(from)?;
    let listed = timeout(LIMIT, location.listing(Depth::Recent)).await;
    Ok(listed.map_err(|_| CliError::failed(format!("{location} does not answer")))??)
}
