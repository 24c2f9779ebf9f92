//! Starts a node: opens its directory, starts Raft, creates the parts, and spawns their tasks.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_standby::Standby;
use quorate_storage::identity::{Identity, IdentityError};
use quorate_storage::node_disk::{DiskError, NodeDisk};
use quorate_storage::presence::Presence;
use quorate_storage::state_machine::{State, StateMachine};
use quorate_storage::task::Blocking;
use quorate_tls::Keyring;

use super::Node;
use super::directory::copy_mark::CopyMark;
use super::directory::join::parse_cluster_id;
use super::directory::open::{self, StartError};
use super::directory::predecessor::Predecessor;
use super::options::NodeOptions;
use super::parts::{Base, Parts};
use super::security::keys;
use super::shared::core::{Core, Raft};
use super::shared::lanes::Lanes;
use super::shared::lifecycle::Lifecycle;
use crate::raft_network::PeerNetwork;
use crate::transport::tls::TlsDial;

impl Node {
    /// Opens the data directory, or joins a cluster if the directory is empty, and starts the node.
    ///
    /// The future is boxed so that this crate compiles Raft. With an `async fn`, each caller would.
    #[inline(never)]
    pub fn start(options: NodeOptions) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open_and_spawn(options))
    }

    async fn open_and_spawn(mut options: NodeOptions) -> Result<Self, StartError> {
        let disk = open::open(&mut options).await?;
        if disk.identity.name != options.info.name {
            return Err(StartError::WrongName {
                dir: options.dir.display().to_string(),
                found: disk.identity.name,
                wanted: options.info.name,
            });
        }
        let predecessor = Predecessor::find(&options);
        let keyring = keys::open(&options.dir, &options.info, &options.clock, &options.medium).await?;
        let network = connect(&options, &disk.identity, keyring.as_ref()).await?;
        let presence = Presence::new(&options.dir, disk.state.clone())
            .map_err(|error| DiskError::Io { path: options.dir.clone(), error })?;
        replay(&options, &disk.state, keyring.is_some()).await?;
        let base = start_raft(&options, disk, network).await?;
        if let Some(predecessor) = predecessor {
            stop_predecessor(base.clone(), predecessor);
        }
        let (parts, inboxes) = Parts::new(base, &options, keyring, presence).await?;
        let node = Self { parts: Arc::new(parts) };
        node.spawn_tasks(options, inboxes);
        Ok(node)
    }
}

/// Prepares the connections to the peers, and the standby thread on which they run.
async fn connect(
    options: &NodeOptions,
    identity: &Identity,
    keyring: Option<&Keyring>,
) -> Result<PeerNetwork, StartError> {
    let cluster = parse_cluster_id(&identity.cluster_id).ok_or_else(|| DiskError::Identity {
        path: options.dir.clone(),
        error: IdentityError::Damaged("its cluster id is invalid".to_owned()),
    })?;
    let blocking = options.medium.blocking;
    let mut dial = options.dial.clone();
    if let Some(keyring) = keyring {
        keys::check(keyring, identity)?;
        dial = Arc::new(TlsDial::new(dial, keyring.clone(), options.handshakes.clone()));
        keys::publish_authority(keyring.clone(), blocking).await;
    }
    let standby = match blocking {
        Blocking::Inline => Standby::default(),
        Blocking::Pool => Standby::start(options.timing.pulse())
            .await
            .map_err(|e| StartError::Raft(format!("cannot start its standby thread: {e}")))?,
    };
    Ok(PeerNetwork::new(dial, cluster, identity.node_id, standby, options.clock.clone(), options.timing))
}

/// Applies the committed entries. Only then does the state show whether the cluster is secured.
async fn replay(options: &NodeOptions, state: &State, has_keys: bool) -> Result<(), StartError> {
    state.keep_free(options.disk_reserve);
    state.replay().await.map_err(StartError::Replay)?;
    let is_secured = state.read(|machine| machine.permissions() != 0).map_err(StartError::Replay)?;
    if is_secured && !has_keys {
        return Err(StartError::NoSecrets(options.dir.display().to_string()));
    }
    Ok(())
}

async fn start_raft(options: &NodeOptions, disk: NodeDisk, network: PeerNetwork) -> Result<Base, StartError> {
    let NodeDisk { identity, log, state, .. } = disk;
    let config = options.raft_config(&identity.cluster_id).map_err(|e| StartError::Raft(e.to_string()))?;
    let raft = Raft::new(identity.node_id, config, network.clone(), log, StateMachine::new(state.clone()));
    let raft = network.standby.scope(raft).await.map_err(|e| StartError::Raft(e.to_string()))?;
    // Wait until the Raft core runs. Until then its metrics have no members, and a removed
    // server would consider itself new and join.
    raft.with_raft_state(|_| ()).await.map_err(|e| StartError::Raft(e.to_string()))?;
    let core = Arc::new(Core::new(identity, options.info.clone(), options.timing, raft, &network));
    let lifecycle = Arc::new(Lifecycle::new(core.clone()));
    Ok(Base { core, lanes: Arc::new(Lanes::new(network)), lifecycle, state })
}

/// Stops the servers of the cluster that this one has replaced. If that cluster lives, this server stops instead.
fn stop_predecessor(base: Base, predecessor: Predecessor) {
    let Base { core, lanes, lifecycle, state } = base;
    lifecycle.clone().run("stopping the old cluster", async move {
        if let Some(original) = predecessor.stop_servers(&core, &lanes).await {
            lifecycle.fail(CopyMark::set(&state, core.id, original).await);
        }
    });
}
