//! Answers the first voters that have no replica yet.

use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_service::codec;
use quorate_storage::state_machine::State;
use tokio::time::Instant;

use crate::error::NodeError;
use crate::message::bootstrap::{InitialCluster, Nonce};
use crate::node::directory::bootstrap_files::BootstrapFiles;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::Core;

/// Returns the initial cluster if it has a place for `nonce`, and the voters have not changed since.
pub(crate) async fn offer(core: &Core, state: &State, nonce: Nonce) -> Option<InitialCluster> {
    let reading = state.clone();
    let load = move || BootstrapFiles::of(&**reading.fs(), reading.dir()).load();
    let mut initial = state.blocking().run(load).await.ok().flatten()?;
    let voters = core.voters();
    // Release 0.4.0 has not stored it.
    if initial.first_node_id.is_none() {
        let own_place = initial.members.iter().position(|member| member.info.name == core.info.name)?;
        initial.first_node_id = core.id.checked_sub(own_place as u64);
    }
    let is_open = initial.cluster_id == core.identity.cluster_id && initial.is_current(&voters);
    (is_open && initial.place_of(nonce).is_some()).then_some(initial)
}

/// On the primary: commits an entry, and returns whether the place of `nonce` has had no part in it, or in any
/// other entry of this term.
pub(crate) async fn prove_vacancy(
    core: &Core,
    state: &State,
    proposer: &Proposer,
    nonce: Nonce,
) -> Result<bool, NodeError> {
    let offered = offer(core, state, nonce).await;
    let Some(id) = offered.and_then(|initial| initial.node_ids()?.nth(initial.place_of(nonce)?)) else {
        return Ok(false);
    };
    let term = core.term();
    let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
    proposer.propose_here(tick, Instant::now() + core.timing.answer_limit()).await?;
    if core.term() != term {
        return Err(core.no_primary());
    }
    Ok(core.acknowledged.upto(id, term) == 0)
}
