//! Lets servers converge whose states differ only in the texts of refusals (design/recovery.md).
//!
//! In cluster version 1, sessions store these texts. A build that words them differently replays
//! the same log to another state, which depends on where the server had flushed. So every server may
//! have a hash of its own. If all other rows are equal, each of these states is right, and the
//! followers take the primary's.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::versions::FIRST_RELEASE;
use quorate_policy::quorum::majority;
use quorate_service::codec;
use quorate_storage::state_machine::State;

use crate::message::{DataHash, Reply, Request};
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;

/// How often the primary compares the hashes of the voters.
const POLL: Duration = Duration::from_secs(2);
/// Minimum time between two additional checkpoints.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(20);

/// This server's hashes. `None` from cluster version 2 on, and before the first checkpoint since the
/// start.
pub(crate) fn own_hash(state: &State) -> Option<DataHash> {
    let hash = state.read(|reader| {
        let (checkpoint, data) = reader.data_hash()?;
        Some(DataHash { checkpoint, all: reader.checkpoints().ok()?.last()?.hash, data })
    });
    hash.ok().flatten()
}

/// Whether the primary has another state, but the same data. Then this server loses nothing if it
/// takes that state.
pub(crate) async fn differs_in_texts(core: &Core, lanes: &Lanes, state: &State) -> bool {
    let primary = core.leader().filter(|id| *id != core.id).and_then(|id| Some((id, core.member(id)?)));
    let (Some(own), Some((id, info))) = (own_hash(state), primary) else { return false };
    let Ok(Reply::DataHash(Some(theirs))) = lanes.ask(id, &info, &Request::DataHash).await else {
        return false;
    };
    (own.checkpoint, own.data) == (theirs.checkpoint, theirs.data) && own.all != theirs.all
}

/// On the primary, sets a checkpoint when no hash has a majority. Servers only compare and repair
/// their states at checkpoints, and the next regular one may never come.
pub(crate) async fn reconcile(core: Arc<Core>, lanes: Arc<Lanes>, proposer: Arc<Proposer>, state: State) {
    while state.read(|reader| reader.versions().cluster < FIRST_RELEASE).unwrap_or(false) {
        tokio::time::sleep(POLL).await;
        if core.is_leader() && all_differ(&core, &lanes, &state).await {
            let checkpoint = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Checkpoint));
            match proposer.log_alone(checkpoint).await {
                Ok(()) => tokio::time::sleep(CHECKPOINT_PAUSE).await,
                Err(error) => tracing::debug!(%error, "checkpoint not logged"),
            }
        }
    }
}

/// Whether the voters that are at this server's revision have different hashes, none of them with a
/// majority.
async fn all_differ(core: &Core, lanes: &Lanes, state: &State) -> bool {
    let voters = core.voters();
    let others = core.members().into_iter().filter(|(id, _)| *id != core.id && voters.contains(id));
    let statuses = join_all(others.map(async |(id, info)| lanes.status(id, &info).await)).await;
    let Ok(own) = state.summary() else { return false };
    let level = statuses.iter().flatten().filter(|status| status.revision == own.revision);
    let hashes: Vec<u128> = level.map(|status| status.state_hash).chain([own.hash]).collect();
    let has_majority =
        |hash: &u128| hashes.iter().filter(|other| *other == hash).count() >= majority(voters.len());
    BTreeSet::from_iter(&hashes).len() > 1 && !hashes.iter().any(has_majority)
}
