//! Notices voters that the newest backup lacks.
//!
//! Empty peers take a cluster for lost if they are all the voters in that backup. So the primary reads the
//! voters where those peers would: what a server remembers does not outlast its restart.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_backup::{BackupError, Location};
use quorate_machine::backups::Run;
use quorate_ports::ErrorResponse;
use quorate_storage::snapshot;
use tokio::time::Instant;

use super::{Backups, failed, limited};

/// Time limit for reading the voters, and the pause after a failure.
const READ_LIMIT: Duration = Duration::from_secs(30);

/// What this server has last read from the destination.
#[derive(Default)]
pub(super) enum BackedUpVoters {
    #[default]
    Unread,
    Unreadable {
        retry_at: Instant,
    },
    Read {
        run: u64,
        /// The peer addresses; `None` if the destination has no backup of this cluster.
        peers: Option<BTreeSet<String>>,
    },
}

impl BackedUpVoters {
    fn needs_reading(&self, last: &Run) -> bool {
        match self {
            Self::Unread => true,
            Self::Unreadable { retry_at } => *retry_at <= Instant::now(),
            Self::Read { run, .. } => *run != last.number,
        }
    }
}

impl Backups {
    /// Whether only a new backup can show a restore who votes. `last` is the last scheduled run.
    pub(super) async fn lacks_a_voter(
        &self,
        last: &Run,
        known: &mut BackedUpVoters,
    ) -> Result<bool, ErrorResponse> {
        // A failed run is repeated anyway, and an archive shows who has joined.
        if !last.is_done || self.pipeline.look(|reader| reader.archive_destination())?.is_some() {
            return Ok(false);
        }
        if known.needs_reading(last) {
            *known = match self.read_voters(&last.to).await {
                Ok(peers) => BackedUpVoters::Read { run: last.number, peers },
                Err(problem) => {
                    tracing::warn!(error = problem.detail(), "newest backup is unreadable, retrying");
                    BackedUpVoters::Unreadable { retry_at: Instant::now() + READ_LIMIT }
                }
            };
        }
        let BackedUpVoters::Read { peers: Some(peers), .. } = known else { return Ok(false) };
        let members = self.node.members();
        let mut voters = self.node.voter_sets().into_iter().flatten().filter_map(|id| members.get(&id));
        Ok(voters.any(|voter| !peers.contains(&voter.peer)))
    }

    async fn read_voters(&self, to: &str) -> Result<Option<BTreeSet<String>>, ErrorResponse> {
        let destination = self.open(to).await?;
        let reading = newest_voters(&destination, self.node.cluster_id());
        limited(READ_LIMIT, &destination, reading).await?.map_err(failed)
    }
}

/// The peer addresses of the voters in the cluster's scheduled backup with the highest number.
async fn newest_voters(
    destination: &Location,
    cluster_id: &str,
) -> Result<Option<BTreeSet<String>>, BackupError> {
    let entries = match destination.list().await {
        Err(BackupError::Missing(_)) => return Ok(None),
        listed => listed?,
    };
    let mut scheduled = Vec::from_iter(entries.iter().filter(|entry| entry.run_of(cluster_id).is_some()));
    scheduled.sort_by_key(|entry| entry.run_of(cluster_id));
    for entry in scheduled.iter().rev() {
        let Some(stored) = entry.read().await? else { continue };
        let meta = snapshot::parse_meta(&stored.first_block().await?)?;
        let membership = meta.membership.membership();
        let voters = membership.voter_ids().filter_map(|id| membership.get_node(&id));
        return Ok(Some(voters.map(|voter| voter.peer.clone()).collect()));
    }
    Ok(None)
}
