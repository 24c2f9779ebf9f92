//! Creates the data directory of a new cluster's first server, empty, from a snapshot or from a backup.

use std::path::Path;

use quorate_backup::{Depth, Location};
use quorate_cluster::founding::{remove_keys_on, secure_on, secure_with};
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::provenance::Replaced;
use quorate_machine::{FIRST_NODE_ID, Succession, SystemCommand, id_base};
use quorate_service::codec;
use quorate_storage::FORMAT_VERSION;
use quorate_storage::identity::{Identity, new_cluster_id};
use quorate_storage::node_disk::{self, DiskError, Founding};
use quorate_storage::offline::Restored;
use quorate_storage::raft_types::NodeInfo;

use super::builder::Builder;
use super::error::ServerError;
#[cfg(doc)]
use crate::Bound;
use crate::restore::{Catalog, Moment, RestoreError, Source};
use crate::schedules;

/// What a restore has found in the old state.
#[derive(Debug)]
pub struct RestoreOutcome {
    /// Whether the old cluster had tokens.
    pub was_secured: bool,
    /// The schedules that pause, because their authors' tokens are missing.
    pub stopped_schedules: Vec<String>,
}

impl Builder {
    /// Creates a new cluster with this server as its only member, without starting the server. Its
    /// addresses must be fixed ones, without port 0. [`Bound::init_cluster`] does the same for a
    /// server that starts now.
    ///
    /// # Errors
    /// As [`Bound::init_cluster`].
    pub async fn init_cluster(&self) -> Result<(), ServerError> {
        self.init_cluster_with(Vec::new()).await
    }

    /// Like [`Self::init_cluster`]. The cluster then applies `commands`, at the logged time 0.
    #[doc(hidden)]
    pub async fn init_cluster_with(&self, commands: Vec<Command>) -> Result<(), ServerError> {
        self.create_cluster(self.fixed_info()?, commands).await
    }

    /// Like [`Self::init_cluster`], but the new cluster begins with the data in a snapshot file. It is
    /// also secured if the old one was. Returns its id. Blocks its thread while it builds the tables.
    ///
    /// # Errors
    /// [`ServerError::Disk`] if the data directory is not empty, the snapshot is damaged, or this
    /// program lacks one of its services.
    pub async fn restore_cluster(
        &self,
        snapshot: &Path,
        succession: Succession,
    ) -> Result<String, ServerError> {
        let cluster_id = new_cluster_id();
        self.restore_as(&cluster_id, snapshot, succession, None).await.map(|_| cluster_id)
    }

    /// Like [`Self::restore_cluster`], with a given id. A recovery also says which cluster it has `replaced`.
    #[doc(hidden)]
    pub async fn restore_as(
        &self,
        cluster_id: &str,
        snapshot: &Path,
        succession: Succession,
        replaced: Option<Replaced>,
    ) -> Result<RestoreOutcome, ServerError> {
        node_disk::check_new_on(self.fs(), &self.data)?;
        let now = self.host.clock.wall();
        let restored = Restored::load(&self.host.medium, &self.data, self.registry.clone(), snapshot)?;
        let stopped_schedules = schedules::stopped_by(&restored.reader(), |author| {
            if !succession.keep_tokens {
                author.allow.clear();
            }
        })
        .map_err(|damage| DiskError::Program(Box::new(damage.into())))?;
        let successor = restored.succeed(succession, None, replaced, now)?;
        let was_secured = successor.was_secured;
        let secured = self.secured || was_secured;
        let info = self.clone().secured(secured).fixed_info()?;
        let (identity, founding) = self.found(cluster_id, successor.node_id, info, secured)?;
        successor.complete(&identity, founding).await?;
        Ok(RestoreOutcome { was_secured, stopped_schedules })
    }

    /// Like [`Self::restore_cluster`], from the absolute path or the URL of a backup. For a backup location,
    /// it restores the newest backup and the archive after it. `keep_tokens` keeps the access tokens, except
    /// those that the location shows as revoked. The new cluster has no backup schedule.
    ///
    /// # Errors
    /// As [`Self::restore_cluster`], and [`ServerError::Disk`] if the backup cannot be read.
    pub async fn restore_backup(&self, source: &str, keep_tokens: bool) -> Result<String, ServerError> {
        node_disk::check_new_on(self.fs(), &self.data)?;
        let state = self.fetch_backup(source, keep_tokens).await;
        let state =
            state.map_err(|error| DiskError::Unusable(format!("cannot restore the backup: {error}")))?;
        for note in &state.notes {
            tracing::warn!(%note, "restoring a backup");
        }
        let predecessor = Some(state.backup.manifest.cluster_id.clone());
        self.restore_cluster(&state.snapshot, Succession { predecessor, keep_tokens, keep_schedule: false })
            .await
    }

    async fn fetch_backup(&self, source: &str, keep_tokens: bool) -> Result<Source, RestoreError> {
        let location = Location::open(source, &self.credentials)?;
        let catalog = || Catalog::open(&location, Depth::All);
        let state = match location.read().await? {
            Some(backup) => Source::fetch(&backup).await?,
            None => catalog().await?.state_at(Moment::End, &self.registry).await?,
        };
        state.check_services(&self.registry)?;
        if keep_tokens {
            catalog().await?.without_ended_tokens(state, &self.registry).await
        } else {
            Ok(state)
        }
    }

    /// The name and the addresses of a server that is not bound yet.
    fn fixed_info(&self) -> Result<NodeInfo, ServerError> {
        Ok(NodeInfo { witness: false, ..self.info(&self.listen, &self.peer_listen)? })
    }

    /// Creates an empty cluster whose only member is `info`. `commands` follow its initialization.
    pub(super) async fn create_cluster(
        &self,
        info: NodeInfo,
        commands: Vec<Command>,
    ) -> Result<(), ServerError> {
        node_disk::check_new_on(self.fs(), &self.data)?;
        let (identity, mut founding) = self.found(&new_cluster_id(), FIRST_NODE_ID, info, self.secured)?;
        let versions = self.registry.versions().clone();
        let init = SystemCommand::Init { base: id_base(rand::random()), versions };
        founding.commands.insert(0, Command::sessionless(SYSTEM_SERVICE, codec::encode(&init)));
        founding.commands.extend(commands);
        Ok(node_disk::create_on(&self.host.medium, &self.data, &identity, Some(founding)).await?)
    }

    /// Writes the keys of a new cluster if it is secured.
    fn found(
        &self,
        cluster_id: &str,
        node_id: u64,
        info: NodeInfo,
        secured: bool,
    ) -> Result<(Identity, Founding), ServerError> {
        let identity = Identity {
            cluster_id: cluster_id.to_owned(),
            node_id,
            name: info.name.clone(),
            format_version: FORMAT_VERSION,
            seeds: Vec::new(),
            services: self.registry.names(),
        };
        let fs = &self.host.medium.fs;
        let commands = match &self.secret {
            Some(secret) => secure_with(secret, fs, &self.data, &identity, &info, &*self.host.clock),
            None if secured => secure_on(fs, &self.data, &identity, &info, &*self.host.clock),
            None => remove_keys_on(fs, &self.data).map(|()| Vec::new()),
        };
        let commands = commands.map_err(|error| ServerError::Keys { dir: self.data.clone(), error })?;
        Ok((identity, Founding { commands, ..info.into() }))
    }
}
