//! Restores the state at the end of a survivor's log as a new cluster, in the survivor's own directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_backup::Depth;
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_cluster::node::CopyMark;
use quorate_machine::{Registry, Succession};
use quorate_server::Server;
use quorate_server::restore::{Catalog, Source};
use quorate_storage::fs::Os;
use quorate_storage::offline::{Exchange, Inspection, OldCluster};
use quorate_storage::raft_types::NodeInfo;
use quorate_tls::ClusterSecret;

use super::challenge::{Claim, Terms};
use super::survivor::Survivor;
use crate::cli::backups::source;
use crate::cli::text::output::{CliError, Output};

/// A finished recovery.
pub(crate) struct Replaced {
    /// The id of the new cluster.
    pub(crate) cluster_id: String,
    /// The directory with the old files.
    pub(crate) kept_in: PathBuf,
}

/// Returns the survivor's name and addresses. Fails for a known copy, and for a removed server.
pub(super) fn own_info(dir: &Path, found: &Inspection) -> Result<NodeInfo, CliError> {
    let node_id = found.identity.node_id;
    CopyMark::of(Arc::new(Os), dir, node_id).check_absent().map_err(CliError::failed)?;
    found.own_info.clone().ok_or_else(|| {
        CliError::failed(format!(
            "{} is not a member of its cluster. Recover another server, or restore a backup",
            found.identity.name
        ))
    })
}

/// Without a `secret`, a secured cluster gets a new CA.
pub(crate) async fn replace(
    dir: &Path,
    found: Inspection,
    survivor: &Survivor,
    secret: Option<ClusterSecret>,
    registry: &Registry,
    terms: &Terms,
) -> Result<Replaced, CliError> {
    let own = own_info(dir, &found)?;
    let claim = Claim::win(survivor, terms).await?;
    let exchange = Exchange::new(dir);
    let server = Server::builder(&own.name, exchange.prepare().map_err(failed(dir))?)
        .services(registry.clone())
        .advertise(&own.url)
        .peer_advertise(&own.peer)
        .secret(secret);
    let succession =
        Succession { predecessor: Some(survivor.cluster_id.clone()), keep_tokens: true, keep_schedule: true };
    let snapshot = found.snapshot().await.map_err(failed(dir))?;
    let mut state = Source::of_file(&snapshot, &survivor.name)?;
    state.backup.manifest.cluster_id.clone_from(&survivor.cluster_id);
    // The survivor may not know all tokens that its cluster, or a successor, has revoked.
    for location in &claim.reached {
        let location = source::location(location)?;
        let reading =
            async { Catalog::open(&location, Depth::All).await?.tokens_to_leave_out(&state, registry).await };
        match reading.await {
            Ok(ended) => state = state.without_tokens(ended, registry)?,
            Err(error) if terms.ignores_backups => {
                Output::note(&format!("revoked tokens may return: {error}"))
            }
            Err(error) => {
                return Err(CliError::failed(format!(
                    "cannot find the revoked tokens: {error}. To go on without, ignore the backups as `--help` describes"
                )));
            }
        }
    }
    state.notes.iter().for_each(|note| Output::note(note));
    let cluster_id = claim.cluster_id.clone();
    let restoring = server.restore_as(&cluster_id, &state.snapshot, succession, Some(claim.replaced.clone()));
    restoring.await.map_err(CliError::failed)?;
    // This is the last step that can leave the survivor as it is.
    if let Err(refusal) = claim.complete().await {
        exchange.prepare().map_err(failed(dir))?;
        return Err(refusal);
    }
    let others = found.membership.membership().nodes().filter(|(_, info)| info.name != own.name);
    let old = OldCluster {
        cluster_id: survivor.cluster_id.clone(),
        node_id: survivor.node_id,
        peers: others.map(|(id, info)| (*id, info.peer.clone())).collect(),
        recovered_ms: SystemClock.wall(),
    };
    exchange.commit(&old).map_err(failed(dir))?;
    drop(found);
    exchange.finish().map_err(failed(dir))?;
    Ok(Replaced { cluster_id, kept_in: old.kept_in(dir) })
}

pub(super) fn failed(dir: &Path) -> impl Fn(io::Error) -> CliError + Copy {
    move |error| {
        CliError::failed(format!(
            "cannot recover {}: {error}. Fix that, and run the command again",
            dir.display()
        ))
    }
}
