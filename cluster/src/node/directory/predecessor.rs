//! After a recovery, the survivor stops the servers of its old cluster if they come back.
//!
//! They cannot disturb the new cluster, which has another id. But they may still be a majority of the
//! old one. The survivor contacts them with its old identity and keys, because they believe no other.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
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
use crate::node::shared::lanes::{ASK, Lanes};
use crate::repeated::Repeated;
use crate::transport::Dial;
use crate::transport::frame::Route;
use crate::transport::lane::{CallError, Lane};
use crate::transport::tls::{Handshakes, TlsDial};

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
        let request = Request::Superseded { by: current.cluster() };
        let refusals = Repeated::every(LOG_PERIOD);
        while self.is_recent() && !lanes.is_empty() {
            let members = core.members();
            let stop = async |lane: &Lane| {
                let member = members.iter().find(|(_, member)| member.peer == lane.peer());
                match member {
                    Some((id, member)) if current.status(*id, member).await.is_ok() => None,
                    _ => Some(lane.call(&request, ASK).await),
                }
            };
            let answers = join_all(lanes.iter().map(stop)).await;
            for (peer, answer) in lanes.iter().map(Lane::peer).zip(answers) {
                let Some(answer) = answer else { continue };
                match answer {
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
