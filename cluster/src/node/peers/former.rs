//! Tells the former addresses of the voters that the cluster lives (design/identity.md).
//!
//! Empty peers look for the cluster at the addresses in its newest backup. After a move, they would find
//! nobody there, and restore a second cluster. So the servers call those addresses until a backup has the new
//! ones. They keep them in the file `DIR/node/former-peers`, because they may be unable to read the backups.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_machine::Reader;
use quorate_service::codec;
use quorate_service::tables::Damage;
use quorate_storage::fence::NODE;
use quorate_storage::files;
use quorate_storage::state_machine::State;
use serde::{Deserialize, Serialize};

use crate::message::Request;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::repeated::Repeated;

/// The pause between two calls. With [`ATTEMPT`], it is half of the shortest wait before a restore.
const PAUSE: Duration = Duration::from_secs(1);
/// Time limit for a call.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Maximum number of former addresses. The oldest stay, because the backup has those.
const MAX_FORMER: usize = 32;
/// A repeated failure is logged once in this period.
const LOG_PERIOD: Duration = Duration::from_secs(600);

/// The addresses that the newest backup may list as those of voters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Addresses {
    /// The file stays when its directory joins another cluster.
    cluster_id: String,
    current: BTreeSet<String>,
    /// For each address, a revision at which no voter had it any more.
    former: BTreeMap<String, u64>,
}

/// What this server knows at one moment.
struct Facts {
    voters: BTreeSet<String>,
    /// `None` while the state may still have an earlier membership.
    revision: Option<u64>,
    /// The revision of the newest backup that a restore would find, or 0 if that is unknown. `None` if the
    /// cluster has never begun one.
    backed_up: Option<u64>,
}

impl Addresses {
    fn update(&mut self, Facts { voters, revision, backed_up }: Facts) {
        self.former.retain(|peer, left| !voters.contains(peer) && backed_up.is_none_or(|at| at <= *left));
        if backed_up.is_none() && self.current.is_empty() {
            return;
        }
        if let Some(revision) = revision {
            let room = MAX_FORMER.saturating_sub(self.former.len());
            let left = self.current.difference(&voters).take(room);
            self.former.extend(left.map(|peer| (peer.clone(), revision)));
            self.current.clear();
        }
        self.current.extend(voters);
    }
}

fn backed_up(reader: &Reader<'_>) -> Result<Option<u64>, Damage> {
    let has_schedule = reader.backup_run()?.number > 0;
    Ok(match reader.last_backup()? {
        // Beside a schedule, a requested backup may have gone to another location.
        Some(last) if last.run.is_some() || !has_schedule => Some(last.revision),
        _ => has_schedule.then_some(0),
    })
}

/// The part that calls the former addresses.
pub(crate) struct FormerPeers {
    pub(crate) core: Arc<Core>,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) state: State,
}

impl FormerPeers {
    pub(crate) async fn run(self) {
        let failures = Repeated::every(LOG_PERIOD);
        let mut stored = self.load().await;
        let mut addresses = stored.clone();
        loop {
            if let Some(facts) = self.facts() {
                addresses.update(facts);
            }
            self.call(&addresses).await;
            if addresses != stored {
                match self.store(&addresses).await {
                    Ok(()) => stored.clone_from(&addresses),
                    Err(error) => {
                        if failures.note().is_some() {
                            tracing::warn!(%error, "cannot store the addresses of the voters, retrying");
                        }
                    }
                }
            }
            self.core.pace(PAUSE).await;
        }
    }

    /// `None` if the state is unreadable, which other parts report.
    fn facts(&self) -> Option<Facts> {
        let (voters, is_applied) = {
            let metrics = self.core.metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            let voters = membership.voter_ids().filter_map(|id| membership.get_node(&id));
            let voters = voters.map(|voter| voter.peer.clone()).collect();
            (voters, *metrics.membership_config.log_id() <= metrics.last_applied)
        };
        let read = |reader: &Reader<'_>| backed_up(reader).map(|backed_up| (reader.revision(), backed_up));
        let (revision, backed_up) = self.state.read(read).ok()?.ok()?;
        Some(Facts { voters, revision: is_applied.then_some(revision), backed_up })
    }

    async fn call(&self, addresses: &Addresses) {
        let core = &self.core;
        // A learner that has survived its voters must not prevent their restore.
        if addresses.former.is_empty() || core.working_leader().is_none() && !core.voters().contains(&core.id)
        {
            return;
        }
        let request = Request::Alive { cluster: self.lanes.cluster(), peer: core.info.peer.clone() };
        let call = async |peer: &String| {
            // Usually nobody is there.
            let _ = self.lanes.dial_empty(peer.clone()).call(&request, ATTEMPT).await;
        };
        join_all(addresses.former.keys().map(call)).await;
    }

    fn path(&self) -> PathBuf {
        self.state.dir().join(NODE).join("former-peers")
    }

    async fn load(&self) -> Addresses {
        let (fs, path) = (Arc::clone(self.state.fs()), self.path());
        let read = move || codec::decode::<Addresses>(&fs.read(&path)?).map_err(io::Error::other);
        let cluster_id = self.core.identity.cluster_id.clone();
        match self.state.blocking().run(read).await.flatten() {
            Ok(stored) if stored.cluster_id == cluster_id => return stored,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, file = %self.path().display(), "cannot read the voters' former addresses");
            }
            _ => {}
        }
        Addresses { cluster_id, ..Addresses::default() }
    }

    async fn store(&self, addresses: &Addresses) -> io::Result<()> {
        let (fs, path, record) = (Arc::clone(self.state.fs()), self.path(), codec::encode(addresses));
        let dir = self.state.dir().join(NODE);
        let write = move || {
            fs.create_dirs(&dir, 0o700)?;
            files::sync_parent(&*fs, &dir)?;
            files::write_atomically(&*fs, &path, &record)
        };
        self.state.blocking().run(write).await.flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the former addresses after the update.
    fn after(
        addresses: &mut Addresses,
        voters: &str,
        revision: Option<u64>,
        backed_up: Option<u64>,
    ) -> String {
        addresses.update(Facts { voters: voters.chars().map(String::from).collect(), revision, backed_up });
        addresses.former.keys().cloned().collect()
    }

    #[test]
    fn an_address_is_called_until_a_backup_follows_its_move() {
        let addresses = &mut Addresses::default();
        assert_eq!(after(addresses, "abc", None, Some(5)), "");
        assert_eq!(after(addresses, "abx", None, Some(5)), "", "the move may be undone");
        assert_eq!(after(addresses, "xyz", Some(20), Some(5)), "abc");
        assert_eq!(after(addresses, "xya", Some(30), Some(20)), "bcz", "the backup may precede the move");
        assert_eq!(after(addresses, "xya", Some(40), Some(21)), "z");
        assert_eq!(after(addresses, "xya", Some(50), Some(41)), "");
    }

    #[test]
    fn a_cluster_without_backups_stores_nothing() {
        let addresses = &mut Addresses::default();
        after(addresses, "abc", Some(1), None);
        after(addresses, "xyz", Some(2), None);
        assert_eq!(*addresses, Addresses::default());
    }

    #[test]
    fn the_addresses_in_the_backup_outlast_any_number_of_moves() {
        let addresses = &mut Addresses::default();
        after(addresses, "~", Some(1), Some(1));
        let former = ('A'..='z').map(|peer| after(addresses, &peer.to_string(), Some(2), Some(1))).last();
        assert!(former.is_some_and(|former| former.len() == MAX_FORMER && former.contains('~')));
    }
}
