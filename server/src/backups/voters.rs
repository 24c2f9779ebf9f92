//! Keeps the voters known to the newest backup.
//!
//! Empty peers that are all the voters in that backup ask its learners, and otherwise take the cluster for
//! lost. So the primary reads the members where those peers would: what a server remembers does not outlast
//! its restart.
//!
//! Invariant: with `--restore-from`, no change gives a majority to servers that the newest backup lacks.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use quorate_backup::{BackupError, Location};
use quorate_cluster::node::VoterGuard;
use quorate_machine::backups::Run;
use quorate_ports::ErrorResponse;
use quorate_storage::snapshot;
use tokio::time::Instant;

use super::{Backups, failed, limited};

/// Time limit for reading the members, and the pause after a failure.
const READ_LIMIT: Duration = Duration::from_secs(30);

/// What this server knows about the members in the newest backup.
#[derive(Default)]
pub(super) struct BackedUpMembers {
    last_read: Option<Reading>,
    /// Set if the destination was unreadable.
    retry_at: Option<Instant>,
    /// The future voters of a change that waits for a backup.
    waiting: Option<BTreeSet<String>>,
}

struct Reading {
    /// The last run at that time, if it was done.
    run: Option<u64>,
    /// `None` if the destination has no backup of this cluster.
    members: Option<Members>,
}

/// Peer addresses.
struct Members {
    voters: BTreeSet<String>,
    all: BTreeSet<String>,
}

impl Members {
    /// Whether each majority of these voters includes a server that a restore would ask.
    fn cover(&self, voters: &BTreeSet<String>) -> bool {
        voters.difference(&self.all).count() <= voters.len() / 2
    }
}

impl BackedUpMembers {
    fn needs_reading(&self, last: &Run) -> bool {
        let is_stale = |reading: &Reading| last.is_done && reading.run != Some(last.number);
        last.number > 0
            && self.last_read.as_ref().is_none_or(is_stale)
            && self.retry_at.is_none_or(|at| at <= Instant::now())
    }
}

impl VoterGuard for Backups {
    fn check(&self, voters: &BTreeSet<String>) -> Result<(), String> {
        let schedule = self.schedule().map_err(|problem| problem.detail().to_owned())?;
        if self.restore_from.is_none() || schedule.is_none() {
            return Ok(());
        }
        let has_no_backup = matches!(self.pipeline.look(|reader| reader.last_backup()), Ok(None));
        let mut known = self.backed_up();
        let cause = match known.last_read.as_ref().map(|reading| &reading.members) {
            Some(None) => return Ok(()),
            Some(Some(members)) if members.cover(voters) => return Ok(()),
            Some(Some(_)) => "the newest backup lacks a majority of the future voters",
            // If a failed run has left a backup, the calls to former addresses prevent its restore.
            None if has_no_backup => return Ok(()),
            None => "the primary cannot read which members the newest backup has",
        };
        known.waiting = Some(voters.clone());
        Err(format!(
            "{cause}, so wiped members could restore it beside them. Retry after the next backup; `quorate \
             doctor` shows whether backups fail. To go on without backups, run `quorate backup schedule --off`"
        ))
    }
}

impl Backups {
    /// Whether only a new backup can show a restore who votes. `last` is the last scheduled run.
    pub(super) async fn lacks_a_voter(&self, last: &Run) -> Result<bool, ErrorResponse> {
        let has_archive = self.pipeline.look(|reader| reader.archive_destination())?.is_some();
        if has_archive && self.restore_from.is_none() {
            return Ok(false);
        }
        self.read_members(last).await;
        let members = self.node.members();
        let mut voters = self.node.voter_sets().into_iter().flatten().filter_map(|id| members.get(&id));
        let mut known = self.backed_up();
        let waiting = known.waiting.take();
        // A failed run is repeated anyway.
        let current = known.last_read.as_ref().filter(|reading| reading.run == Some(last.number));
        let Some(listed) = current.and_then(|reading| reading.members.as_ref()) else { return Ok(false) };
        // An archive shows who has joined.
        Ok(waiting.is_some_and(|voters| !listed.cover(&voters))
            || !has_archive && voters.any(|voter| !listed.voters.contains(&voter.peer)))
    }

    /// Reads the members once for each run. After a failure, the last reading stays: it can only lack some.
    pub(super) async fn read_members(&self, last: &Run) {
        if !self.backed_up().needs_reading(last) {
            return;
        }
        let reading = async {
            let destination = self.open(&last.to).await?;
            let members = newest_members(&destination, self.node.cluster_id());
            limited(READ_LIMIT, &destination, members).await?.map_err(failed)
        };
        match reading.await {
            Ok(members) => {
                let run = last.is_done.then_some(last.number);
                self.backed_up().last_read = Some(Reading { run, members });
            }
            Err(problem) => {
                tracing::warn!(error = problem.detail(), "newest backup is unreadable, retrying");
                self.backed_up().retry_at = Some(Instant::now() + READ_LIMIT);
            }
        }
    }

    fn backed_up(&self) -> MutexGuard<'_, BackedUpMembers> {
        self.backed_up.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The members in the cluster's scheduled backup with the highest number.
async fn newest_members(destination: &Location, cluster_id: &str) -> Result<Option<Members>, BackupError> {
    let entries = match destination.list().await {
        // In S3, an empty path does not exist. A missing directory may not be mounted.
        Err(BackupError::Missing(_)) if destination.dir().is_none() => return Ok(None),
        listed => listed?,
    };
    let mut scheduled = Vec::from_iter(entries.iter().filter(|entry| entry.run_of(cluster_id).is_some()));
    scheduled.sort_by_key(|entry| entry.run_of(cluster_id));
    for entry in scheduled.iter().rev() {
        let Some(stored) = entry.read().await? else { continue };
        let meta = snapshot::parse_meta(&stored.first_block().await?)?;
        let membership = meta.membership.membership();
        let voters = membership.voter_ids().filter_map(|id| membership.get_node(&id));
        return Ok(Some(Members {
            voters: voters.map(|voter| voter.peer.clone()).collect(),
            all: membership.nodes().map(|(_, member)| member.peer.clone()).collect(),
        }));
    }
    Ok(None)
}
