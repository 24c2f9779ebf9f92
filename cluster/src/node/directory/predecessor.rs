//! After a recovery, the survivor stops the servers of its old cluster if they come back.
//!
//! They cannot disturb the new cluster, which has another id. But they may still be a majority of the
//! old one. The survivor contacts them with its old identity and keys, because they believe no other.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::ready;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_storage::medium::Medium;
use quorate_storage::offline::OldCluster;
use quorate_tls::KeyError;

use super::join::parse_cluster_id;
use crate::clock::Clock;
use crate::error::Code;
use crate::message::{Reply, Request};
use crate::node::options::NodeOptions;
use crate::node::security::keys;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::repeated::Repeated;
use crate::transport::frame::Route;
use crate::transport::lane::{CallError, Lane};
use crate::transport::tls::{Handshakes, TlsDial};
use crate::transport::{ANSWER_LIMIT, Dial};

/// Interval of the attempts. By default, servers need longer to elect a primary.
const PAUSE: Duration = Duration::from_millis(200);
const LOG_PERIOD: Duration = Duration::from_secs(30);
/// How long after the recovery the survivor looks for old servers. Its old certificate lasts as long.
const WATCH: Duration = Duration::from_secs(10 * 24 * 3_600);

/// The old cluster, and the means to reach it.
pub(crate) struct Predecessor {
    old: OldCluster,
    kept: PathBuf,
    dial: Arc<dyn Dial>,
    handshakes: Handshakes,
    clock: Arc<dyn Clock>,
    medium: Medium,
}

impl Predecessor {
    /// Returns `None` unless this server is the survivor of a recent recovery.
    pub(crate) fn find(options: &NodeOptions) -> Option<Self> {
        let NodeOptions { dir, dial, handshakes, clock, medium, .. } = options;
        let old = OldCluster::read_on(&*medium.fs, dir).inspect_err(|error| warn(dir, error)).ok()??;
        let dial = dial.clone();
        let handshakes = handshakes.clone();
        let clock = clock.clone();
        Some(Self { kept: old.kept_in(dir), old, dial, handshakes, clock, medium: medium.clone() })
            .filter(Self::is_recent)
    }

    fn is_recent(&self) -> bool {
        Duration::from_millis(self.clock.wall().saturating_sub(self.old.recovered_ms)) < WATCH
    }

    async fn lanes(&self, core: &Core) -> Result<Vec<Lane>, KeyError> {
        let mut dial = self.dial.clone();
        if let Some(keyring) = keys::open(&self.kept, &core.info, &self.clock, &self.medium).await? {
            dial = Arc::new(TlsDial::new(dial, keyring, self.handshakes.clone()));
        }
        let cluster = parse_cluster_id(&self.old.cluster_id).unwrap_or_default();
        let from = self.old.node_id;
        let lanes = self
            .old
            .peers
            .iter()
            .map(|(&to, peer)| Lane::new(dial.clone(), peer.clone(), Route { cluster, from, to }));
        Ok(lanes.collect())
    }

    /// Asks the old servers to stop. Skips an address while a member of the new cluster answers there.
    ///
    /// Returns the address of this server's original, if an old server says that a copy was recovered.
    pub(crate) async fn stop_servers(self, core: &Core, current: &Lanes) -> Option<String> {
        let lanes = self.lanes(core).await.inspect_err(|error| warn(&self.kept, error)).unwrap_or_default();
        let refusals = Repeated::every(LOG_PERIOD);
        // Each server is asked on its own, so that a slow answer counts, and a silent server delays no other.
        let asking = lanes.iter().map(|lane| self.stop_server(core, current, lane, &refusals));
        FuturesUnordered::from_iter(asking).filter_map(ready).next().await
    }

    /// Does that for the address to which `lane` leads.
    async fn stop_server(
        &self,
        core: &Core,
        current: &Lanes,
        lane: &Lane,
        refusals: &Repeated,
    ) -> Option<String> {
        let request = Request::Superseded { by: current.cluster() };
        let peer = lane.peer();
        while self.is_recent() {
            let is_member = match core.members().into_iter().find(|(_, member)| member.peer == peer) {
                Some((id, member)) => current.status(id, &member).await.is_ok(),
                None => false,
            };
            if !is_member {
                // The old server first asks for the survivor's original, over a new connection.
                match lane.call(&request, 2 * ANSWER_LIMIT).await {
                    Ok(Reply::OriginalRuns(original)) => return Some(original),
                    Ok(_) => tracing::warn!(peer, "stopped a server of the old cluster"),
                    Err(CallError::Peer(error))
                        if error.code != Code::Misdirected && refusals.note().is_some() =>
                    {
                        tracing::error!(peer, %error, "a server of the old cluster refuses to stop; stop it yourself");
                    }
                    Err(_) => {}
                }
            }
            core.pace(PAUSE).await;
        }
        None
    }
}

fn warn(dir: &Path, error: &dyn std::error::Error) {
    tracing::warn!(dir = %dir.display(), %error, "cannot stop the servers of the old cluster");
}
