//! Writes an initial cluster, and creates the replica of one of its members.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use quorate_machine::access::{AccessCommand, Authority};
use quorate_machine::delta::{ACCESS_SERVICE, Command, SYSTEM_SERVICE};
use quorate_machine::provenance::Role;
use quorate_machine::{FIRST_NODE_ID, Settings, Succession, SystemCommand, id_base};
use quorate_service::codec;
use quorate_storage::FORMAT_VERSION;
use quorate_storage::identity::{Identity, new_cluster_id};
use quorate_storage::node_disk::{self, Founding};
use quorate_storage::offline::{Restored, Successor};
use quorate_storage::raft_types::NodeId;

use super::backoff::Backoff;
use super::backups::Target;
use super::obstacle::Obstacle;
use super::{Attempt, Bootstrap};
use crate::founding::secure_with;
use crate::message::bootstrap::{InitialCluster, InitialMember, Origin};
use crate::node::directory::bootstrap_files::BootstrapFiles;
use crate::node::options::NodeOptions;
use crate::sometimes;

type Failure = Box<dyn Error + Send + Sync>;

/// What a first voter's replica begins with.
enum Contents {
    /// The first entries of an empty cluster.
    New,
    /// Tables from the backups.
    Restored(Box<Successor>),
    /// Nothing. The replica votes for a member that has the tables, and gets a snapshot from it.
    Blank { first_node_id: NodeId },
}

impl Bootstrap {
    pub(super) fn initial_cluster(
        &self,
        members: Vec<InitialMember>,
        target: Option<&Target>,
    ) -> InitialCluster {
        let NodeOptions { registry, secret, clock, .. } = &self.options;
        let mut system = Vec::new();
        if target.is_none() {
            system.push(SystemCommand::Init {
                base: id_base(rand::random()),
                versions: registry.versions().clone(),
            });
        }
        let size = members.iter().filter(|member| !member.info.witness).count();
        // One or two data servers alone are usually a new cluster that will grow.
        let is_complete = size > Settings::default().target_size() || size < members.len();
        if target.map_or(is_complete, |target| target.is_clone) {
            system.push(SystemCommand::Set { name: "target-size".to_owned(), value: size.to_string() });
        }
        system.extend(
            members
                .iter()
                .skip(1)
                .map(|member| SystemCommand::AllocateNodeId { name: member.info.name.clone() }),
        );
        let mut commands =
            Vec::from_iter(system.iter().map(|it| Command::sessionless(SYSTEM_SERVICE, codec::encode(it))));
        if let Some(keys) = secret.as_ref().map(|secret| secret.keys()) {
            let authority =
                Authority { certificates: keys.authorities.clone(), sealed_key: keys.sealed_key.clone() };
            commands.push(Command::sessionless(
                ACCESS_SERVICE,
                codec::encode(&AccessCommand::SetAuthority(authority)),
            ));
        }
        InitialCluster {
            cluster_id: new_cluster_id(),
            members,
            origin: target.map(|target| target.origin.clone()),
            time: clock.wall(),
            commands,
            fork: None,
            first_node_id: None,
            replaced: None,
        }
    }

    pub(super) async fn become_member(&self, initial: &InitialCluster, backoff: &mut Backoff) -> Attempt {
        let InitialCluster { cluster_id, origin, .. } = initial;
        let node_id = self
            .create(initial)
            .await
            .map_err(|error| backoff.record(Obstacle::NotCreated { cause: error.to_string() }))?;
        sometimes::INITIAL_MEMBER.reach();
        let (restored_cluster, restored_revision) =
            origin.as_ref().map(|it| (&it.cluster_id, it.revision)).unzip();
        tracing::info!(
            name = self.member.info.name,
            node_id,
            cluster = cluster_id,
            restored_cluster,
            restored_revision,
            "cluster founded, this node is one of its first voters"
        );
        Ok(())
    }

    /// Creates the replica, and returns its node id.
    async fn create(&self, initial: &InitialCluster) -> Result<u64, Failure> {
        let NodeOptions { dir, info, medium, registry, join, .. } = &self.options;
        // Addresses may change, as those of any member.
        let is_own = |member: &InitialMember| {
            member.nonce == self.member.nonce
                && member.info.name == info.name
                && member.info.witness == info.witness
        };
        let place =
            initial.members.iter().position(is_own).ok_or("it had another name or role at the founding")?;
        let contents = match &initial.origin {
            Some(origin) => self.restore(origin, initial).await?,
            None => Contents::New,
        };
        let first = match &contents {
            Contents::New => FIRST_NODE_ID,
            Contents::Restored(successor) => successor.node_id,
            Contents::Blank { first_node_id } => *first_node_id,
        };
        let node_id = first + place as u64;
        let mut others =
            BTreeMap::from_iter((first..).zip(initial.members.iter().map(|member| member.info.clone())));
        others.remove(&node_id);
        let commands = initial.commands.clone();
        let founding = Founding { info: initial.members[place].info.clone(), others, commands };
        let identity = Identity {
            cluster_id: initial.cluster_id.clone(),
            node_id,
            name: info.name.clone(),
            format_version: FORMAT_VERSION,
            seeds: join.clone(),
            services: registry.names(),
        };
        self.store_files(InitialCluster { first_node_id: Some(first), ..initial.clone() }, &identity).await?;
        match contents {
            Contents::New => node_disk::create_on(medium, dir, &identity, Some(founding)).await?,
            Contents::Restored(successor) => successor.complete(&identity, founding).await?,
            Contents::Blank { .. } => node_disk::create_on(medium, dir, &identity, None).await?,
        }
        Ok(node_id)
    }

    /// Stores the initial cluster and this server's keys. Other threads do that, so that the peers get answers
    /// while a slow disk syncs.
    async fn store_files(&self, initial: InitialCluster, identity: &Identity) -> Result<(), Failure> {
        let NodeOptions { dir, info, medium, secret, clock, .. } = &self.options;
        let store_initial = {
            let fs = Arc::clone(&medium.fs);
            let dir = dir.clone();
            move || BootstrapFiles::of(&*fs, &dir).store(&initial)
        };
        let store_keys = {
            let fs = Arc::clone(&medium.fs);
            let clock = Arc::clone(clock);
            let (secret, dir, identity, info) = (secret.clone(), dir.clone(), identity.clone(), info.clone());
            move || match secret {
                // The initial commands already name the CA.
                Some(secret) => secure_with(&secret, &fs, &dir, &identity, &info, &*clock).map(drop),
                None => Ok(()),
            }
        };
        let (initial, keys) =
            tokio::join!(biased; medium.blocking.run(store_initial), medium.blocking.run(store_keys));
        initial??;
        Ok(keys??)
    }

    /// Builds the tables of a restored cluster.
    async fn restore(&self, origin: &Origin, initial: &InitialCluster) -> Result<Contents, Failure> {
        let backups =
            self.backups.clone().ok_or("the peers restore a backup, but --restore-from is missing")?;
        tracing::info!(cluster = origin.cluster_id, revision = origin.revision, "restoring the backups");
        let InitialCluster { fork, replaced, time, .. } = initial.clone();
        let snapshot = match (backups.fetch(origin, fork.as_deref()).await, initial.first_node_id) {
            // A running original may have pruned that backup since the first member has read it.
            (Err(error), Some(first_node_id)) => {
                tracing::warn!(error, "cannot read the backup, waiting for a snapshot from a peer");
                return Ok(Contents::Blank { first_node_id });
            }
            (fetched, _) => fetched?,
        };
        let is_clone = fork.as_ref().is_some_and(|fork| fork.role == Role::Clone);
        let succession = Succession {
            predecessor: Some(origin.cluster_id.clone()),
            keep_tokens: !is_clone,
            keep_schedule: !is_clone,
        };
        let dir = self.options.dir.clone();
        let medium = self.options.medium.clone();
        let registry = self.options.registry.clone();
        let load = move || {
            let restored = Restored::load(&medium, &dir, registry, &snapshot)?;
            let successor = restored.succeed(succession, fork.as_deref(), replaced.map(|it| *it), time)?;
            Ok(Contents::Restored(Box::new(successor)))
        };
        self.options.medium.blocking.run(load).await?
    }
}
