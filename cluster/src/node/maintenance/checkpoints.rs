//! Checkpoints: every server compares its state hash with the other servers at each checkpoint. A
//! server that differs from the majority fetches the whole state from the primary.
//!
//! Only the state of such a server is wrong, not its log. So it continues to write and acknowledge
//! entries, and no majority is lost. But it serves no requests, and leads only while no other
//! server can.
//!
//! A server whose tables are damaged does the same, but serves until its fetch begins: it never returns a
//! damaged row.
//!
//! If no hash has a majority, no server is judged wrong. All stay ready, so that the manager removes
//! none of them, and a person must decide.
//!
//! The state does not come as a Raft snapshot, because openraft does not install snapshots that are
//! older than the log. Instead, the server stops applying entries, replaces its tables with those
//! of a later entry, and then applies the entries after that one from its log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::versions::FIRST_RELEASE;
use quorate_machine::{Checkpoint, SystemCommand};
use quorate_policy::quorum::majority;
use quorate_service::codec;
use quorate_storage::raft_types::{NodeId, NodeInfo, Vote};
use quorate_storage::state_machine::{Built, NotReplaced, State};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::refusal_texts;
use crate::error::{Code, NodeError};
use crate::message::events::{EventId, Phase};
use crate::message::{Reply, Request, SnapshotChunk};
use crate::node::Node;
use crate::node::consensus::leadership::Leadership;
use crate::node::consensus::snapshot_receiver::{self, SENT_STATE};
use crate::node::events::journal::Journal;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::{Core, RETRY_PAUSE};
use crate::node::shared::lanes::Lanes;
use crate::node::shared::lifecycle::Lifecycle;
use crate::raft_network::snapshot_limit;
use crate::transport::lane::AskError;

/// Pause before the next comparison while no majority has reached the checkpoint.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before the state is requested again. It is long because the primary writes a snapshot each
/// time.
const REPLACE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

type Result<T> = std::result::Result<T, NodeError>;

/// The result of comparing a server's checkpoints with those of the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HashComparison {
    /// A majority has the same hash at the server's newest checkpoint.
    Agrees,
    /// A majority has another hash at this checkpoint.
    Differs(u64),
    /// No hash can get a majority at this checkpoint, whatever the missing voters report.
    NoMajority(u64),
    /// The hashes differ at this checkpoint, and the missing voters may still make a majority.
    Undecided(u64),
    /// Too few voters have reached the newest checkpoint yet.
    Open,
}

/// Compares `own` with the checkpoints of the voters. `voters` includes this server if it is a
/// voter, and has an empty list for each voter that does not answer.
fn judge(own: &[Checkpoint], voters: &[Vec<Checkpoint>]) -> HashComparison {
    let mut undecided = None;
    for mine in own.iter().rev() {
        let theirs = voters.iter().filter_map(|kept| kept.iter().find(|other| other.number == mine.number));
        let mut hashes: BTreeMap<u128, usize> = BTreeMap::new();
        theirs.for_each(|other| *hashes.entry(other.hash).or_default() += 1);
        let missing = voters.len() - hashes.values().sum::<usize>();
        let most = hashes.values().copied().max().unwrap_or(0);
        match hashes.iter().find(|(_, count)| **count >= majority(voters.len())) {
            Some((hash, _)) if *hash != mine.hash => return HashComparison::Differs(mine.number),
            Some(_) if Some(mine) == own.last() => return HashComparison::Agrees,
            Some(_) => break,
            None if hashes.len() > 1 && most + missing < majority(voters.len()) => {
                return HashComparison::NoMajority(mine.number);
            }
            None if hashes.len() > 1 => undecided = undecided.or(Some(mine.number)),
            None => {}
        }
    }
    if own.is_empty() {
        HashComparison::Agrees
    } else {
        undecided.map_or(HashComparison::Open, HashComparison::Undecided)
    }
}

/// The part that compares this server's state with the others and repairs it.
pub(crate) struct Checkpoints {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    lanes: Arc<Lanes>,
    proposer: Arc<Proposer>,
    leadership: Arc<Leadership>,
    journal: Arc<Journal>,
    /// Held during a comparison.
    comparing: tokio::sync::Mutex<()>,
    /// Held while the whole state is being sent.
    sending: tokio::sync::Mutex<()>,
    /// The state that this server has requested, ready to be installed.
    sent: Mutex<Option<Built>>,
    /// Signals each piece of that state.
    pieces: Notify,
    /// The checkpoint at which no hash has a majority; 0 if there is none.
    no_majority_at: AtomicU64,
    /// Whether the last difference was only in the texts of refusals ([`refusal_texts`]).
    only_in_texts: AtomicBool,
}

/// Why this server has not got the primary's state.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error("the transfer has made no progress for {limit:?}")]
    Stalled { limit: Duration },
    #[error("the primary has sent the state, but it did not arrive here")]
    NotArrived,
    #[error(transparent)]
    NotReplaced(#[from] NotReplaced),
}

impl Checkpoints {
    pub(crate) fn new(
        core: Arc<Core>,
        lifecycle: Arc<Lifecycle>,
        state: State,
        lanes: Arc<Lanes>,
        proposer: Arc<Proposer>,
        leadership: Arc<Leadership>,
        journal: Arc<Journal>,
    ) -> Self {
        let (comparing, sending, sent, no_majority_at, only_in_texts) = Default::default();
        Self {
            core,
            lifecycle,
            state,
            lanes,
            proposer,
            leadership,
            journal,
            comparing,
            sending,
            sent,
            pieces: Notify::new(),
            no_majority_at,
            only_in_texts,
        }
    }

    /// Compares this server's state with the others and records the result.
    async fn compare(&self, own: &[Checkpoint]) -> HashComparison {
        // Only one comparison at a time, so that an older result cannot overwrite a newer one.
        let _alone = self.comparing.lock().await;
        let voters = self.core.voters();
        let members = self.core.members();
        let asked = voters.iter().map(async |id| match members.get(id) {
            Some(_) if *id == self.core.id => own.to_vec(),
            Some(info) => {
                self.lanes.status(*id, info).await.map_or_else(|_| Vec::new(), |status| status.checkpoints)
            }
            None => Vec::new(),
        });
        let mut verdict = judge(own, &join_all(asked).await);
        if let HashComparison::Differs(_) = verdict {
            self.only_in_texts.store(false, Ordering::Relaxed);
        }
        if let HashComparison::NoMajority(number) | HashComparison::Undecided(number) = verdict {
            if refusal_texts::differs_in_texts(&self.core, &self.lanes, &self.state).await {
                verdict = HashComparison::Differs(number);
                self.only_in_texts.store(true, Ordering::Relaxed);
            } else if self.core.is_leader() && self.only_in_texts.load(Ordering::Relaxed) {
                // It was elected while it waited for the earlier primary's state. Now its own counts.
                self.lifecycle.note_difference(None);
            }
        }
        match verdict {
            HashComparison::Differs(number) if self.lifecycle.note_difference(Some(number)).is_none() => {
                tracing::error!(checkpoint = number, "state hash differs from the majority");
                let cause = format!("its state differs from the majority's at checkpoint {number}");
                self.journal.record_own(self.event(number, Phase::Doubt), "hash_differs", &cause);
            }
            HashComparison::Agrees if self.lifecycle.note_difference(None).is_some() => {
                // Drop a state that arrived too late, because it takes up disk space.
                self.take_sent();
                tracing::info!("state hash agrees with the majority again");
                let number = own.last().map_or(0, |last| last.number);
                let cause = format!("it has the majority's state at checkpoint {number}");
                self.journal.record_own(self.event(number, Phase::End), "hash_agrees", &cause);
            }
            _ => {}
        }
        self.note_majority(verdict);
        verdict
    }

    /// On the primary, before a server joins. While no hash has a majority, a person chooses the right state by
    /// choosing the primary. A replay of the log could give the new server yet another state, so this purges the
    /// first entry. An empty server then needs a snapshot.
    pub(crate) async fn prevent_replay(&self, deadline: Instant) -> Result<()> {
        let trigger = self.core.raft.trigger();
        while self.no_majority_at.load(Ordering::Relaxed) > 0 && self.state.log().purged().is_none() {
            // openraft ignores a purge that no flush covers.
            let is_asked = trigger.snapshot().await.is_ok() && trigger.purge_log(0).await.is_ok();
            if !is_asked || Instant::now() >= deadline {
                return Err(NodeError::not_applied(Code::NotReady, "the primary cannot purge its log yet"));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// The id of an event about this server's state at a checkpoint.
    fn event(&self, checkpoint: u64, phase: Phase) -> EventId {
        EventId::new(format!("state{}", self.core.id), checkpoint, phase)
    }

    fn note_majority(&self, verdict: HashComparison) {
        let number = match verdict {
            HashComparison::NoMajority(number) => number,
            HashComparison::Agrees | HashComparison::Differs(_) => 0,
            HashComparison::Undecided(_) | HashComparison::Open => return,
        };
        if self.no_majority_at.swap(number, Ordering::Relaxed) != number && number > 0 {
            let may_converge = self.state.read(|reader| reader.versions().cluster < FIRST_RELEASE);
            let hint = if may_converge.unwrap_or(true) {
                "keep all directories: if only the texts of refusals differ, the servers converge"
            } else {
                "compare the servers with `quorate cluster status` and wipe those that are wrong"
            };
            tracing::error!(checkpoint = number, hint, "state hashes differ and none has a majority");
            let cause =
                format!("the states of the voters differ at checkpoint {number}, and none has a majority");
            self.journal.record_own(EventId::new("states", number, Phase::Doubt), "hash_differs", &cause);
        }
    }

    /// Does the first comparison, before this server answers reads.
    pub(crate) async fn compare_at_start(&self) {
        let own = self.state.checkpoints().borrow().clone();
        self.compare(&own).await;
    }

    fn take_sent(&self) -> Option<Built> {
        self.sent.lock().take()
    }

    /// Fetches the state from the primary and replaces this server's own.
    async fn replace_state(&self) -> Result<()> {
        if self.core.is_leader() {
            return self.leadership.transfer("").await;
        }
        let leader = self.core.working_leader();
        let Some((id, info)) = leader.and_then(|id| Some((id, self.core.member(id)?))) else {
            return Err(self.core.no_primary());
        };
        // Stop applying entries: they do not help a wrong state, and the new state must be from a
        // later entry.
        self.lifecycle.note_fetch(true);
        let above = self.state.skip().await.map_or(0, |id| id.index);
        let result = self.fetch_state(id, &info, above).await;
        // Resume even after a failure, because entries that wait to be applied keep the log from
        // being purged.
        if let Err(e) = self.state.resume().await {
            self.lifecycle.fail(&e);
        }
        self.lifecycle.note_fetch(false);
        result.map_err(|error| NodeError::not_applied(Code::Failed, error.to_string()))
    }

    /// Requests the primary's state at an entry after `above`, and installs it. The transfer may take any
    /// time, as long as its pieces keep arriving.
    async fn fetch_state(
        &self,
        id: NodeId,
        info: &NodeInfo,
        above: u64,
    ) -> std::result::Result<(), FetchError> {
        // The tables of an attempt that ended too late would stay in memory beside the new ones.
        self.take_sent();
        let bytes = self.state.read_sized(|_, size| size.snapshot_bytes())?;
        let limit = snapshot_limit(bytes);
        let stalled = async { while tokio::time::timeout(limit, self.pieces.notified()).await.is_ok() {} };
        let lane = self.lanes.to(id, info);
        let request = Request::SendState { above };
        let answer = tokio::select! {
            biased;
            answer = lane.call(&request, Duration::MAX) => answer,
            () = stalled => return Err(FetchError::Stalled { limit }),
        };
        match (answer, self.take_sent()) {
            (Ok(Reply::StateSent), Some(built)) => {
                let replaced = self.state.replace(built).await;
                if let Err(broken @ NotReplaced::Broken(_)) = &replaced {
                    self.lifecycle.fail(broken);
                }
                Ok(replaced?)
            }
            (Ok(Reply::StateSent), None) => Err(FetchError::NotArrived),
            (Ok(_), _) => Err(AskError::WrongReply { peer: info.peer.clone() }.into()),
            (Err(error), _) => Err(AskError::Call(error).into()),
        }
    }

    /// Receives a piece of the state that this server has requested. After the last piece, it
    /// builds the tables and keeps them for [`Self::fetch_state`].
    pub(crate) async fn take_state(&self, chunk: SnapshotChunk) -> Result<Option<Vote>> {
        if self.lifecycle.differs().is_none() && self.state.damage().borrow().is_none() {
            let text = "this server did not request the state, or already has it";
            return Err(NodeError::not_applied(Code::Refused, text));
        }
        self.pieces.notify_one();
        let vote = chunk.vote;
        let Some(built) = snapshot_receiver::take_piece(&self.state, SENT_STATE, chunk).await? else {
            return Ok(None);
        };
        *self.sent.lock() = Some(built);
        Ok(Some(vote))
    }

    /// Sends the whole state to a member, from an entry after `above`. On the primary.
    pub(crate) async fn send_state(&self, to: NodeId, above: u64) -> Result<()> {
        self.lifecycle.check_agrees()?;
        if !self.core.is_leader() {
            return Err(self.core.not_primary());
        }
        let info = self.core.member(to).ok_or_else(|| self.core.not_primary())?;
        let Ok(_alone) = self.sending.try_lock() else {
            let text = "the primary is already sending its state to a server";
            return Err(NodeError::not_applied(Code::Overloaded, text).retry_after(1_000));
        };
        let limit = Instant::now() + Duration::from_secs(5);
        let applied = || self.state.applied().borrow().log_id.as_ref().map_or(0, |id| id.index);
        while applied() <= above {
            let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
            self.proposer.propose_here(tick, limit).await?;
        }
        tracing::info!(name = %info.name, "sending the state to a server that has asked for a new copy");
        let vote = self.core.metrics.borrow_watched().vote;
        let link = self.lanes.for_snapshot(to, &info);
        let sent = link.send_snapshot(vote, &self.state, Request::State).await;
        sent.map(drop).map_err(|e| NodeError::not_applied(Code::Failed, e.to_string()))
    }
}

impl Node {
    /// Returns the checkpoint at which the voters' state hashes differ, if none can get a majority.
    pub fn no_majority_at(&self) -> Option<u64> {
        Some(self.parts.maintenance.checkpoints.no_majority_at.load(Ordering::Relaxed))
            .filter(|number| *number > 0)
    }
}

/// Compares this server's state with the others after each checkpoint, and repairs it if it
/// differs or is damaged.
pub(crate) async fn watch(checkpoints: Arc<Checkpoints>) {
    let mut kept = checkpoints.state.checkpoints();
    let mut damage = checkpoints.state.damage();
    loop {
        let own = kept.borrow_and_update().clone();
        let verdict = checkpoints.compare(&own).await;
        let is_damaged = damage.borrow_and_update().is_some();
        // A damaged primary first leaves its role, if it can.
        if matches!(verdict, HashComparison::Differs(_)) || is_damaged && !checkpoints.core.is_leader() {
            if let Err(error) = checkpoints.replace_state().await {
                tracing::warn!(%error, "fetching the state failed, retrying");
                tokio::time::sleep(REPLACE_RETRY_INTERVAL).await;
            }
        } else if verdict == HashComparison::Agrees && !is_damaged {
            let changed = tokio::select! {
                biased;
                changed = kept.changed() => changed,
                changed = damage.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
            continue;
        }
        let _ = tokio::time::timeout(RETRY_INTERVAL, kept.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(hashes: &[(u64, u128)]) -> Vec<Checkpoint> {
        let checkpoint = |&(number, hash)| Checkpoint { number, revision: number * 10, time: 0, hash };
        hashes.iter().map(checkpoint).collect()
    }

    fn verdict(own: &[(u64, u128)], others: &[&[(u64, u128)]]) -> HashComparison {
        let voters: Vec<_> = others.iter().chain([&own]).map(|hashes| kept(hashes)).collect();
        judge(&kept(own), &voters)
    }

    #[test]
    fn the_hash_of_a_majority_is_right() {
        assert_eq!(verdict(&[], &[&[], &[]]), HashComparison::Agrees);
        assert_eq!(verdict(&[(1, 7)], &[]), HashComparison::Agrees);
        assert_eq!(verdict(&[(1, 7)], &[&[(1, 7)], &[]]), HashComparison::Agrees);
        assert_eq!(verdict(&[(1, 7)], &[&[(1, 7)], &[(1, 8)]]), HashComparison::Agrees);
        assert_eq!(verdict(&[(1, 7)], &[&[(1, 8)], &[(1, 8)]]), HashComparison::Differs(1));
    }

    #[test]
    fn without_a_majority_no_server_is_judged_wrong() {
        assert_eq!(verdict(&[(1, 7)], &[&[(1, 8)]]), HashComparison::NoMajority(1));
        assert_eq!(verdict(&[(1, 7)], &[&[(1, 8)], &[(1, 9)]]), HashComparison::NoMajority(1));
        assert_eq!(verdict(&[(1, 7)], &[&[], &[]]), HashComparison::Open);
    }

    #[test]
    fn there_is_no_verdict_while_the_missing_voters_could_make_a_majority() {
        assert_eq!(verdict(&[(1, 7)], &[&[(1, 8)], &[]]), HashComparison::Undecided(1));
        assert_eq!(verdict(&[(1, 7)], &[&[(1, 7)], &[(1, 8)], &[(1, 9)], &[]]), HashComparison::Undecided(1));
        assert_eq!(
            verdict(&[(1, 6)], &[&[(1, 7)], &[(1, 8)], &[(1, 9)], &[]]),
            HashComparison::NoMajority(1)
        );
        // An earlier checkpoint may already have a verdict.
        assert_eq!(verdict(&[(1, 7), (2, 7)], &[&[(1, 8), (2, 8)], &[(1, 8)]]), HashComparison::Differs(1));
        assert_eq!(
            verdict(&[(1, 7), (2, 7)], &[&[(1, 8), (2, 8)], &[(1, 9)]]),
            HashComparison::NoMajority(1)
        );
    }

    #[test]
    fn servers_are_compared_at_the_newest_checkpoint_that_a_majority_has() {
        assert_eq!(verdict(&[(1, 7), (2, 7)], &[&[(1, 7)], &[(1, 7)]]), HashComparison::Open);
        assert_eq!(verdict(&[(1, 7), (2, 7)], &[&[(1, 8)], &[(1, 8)]]), HashComparison::Differs(1));
        assert_eq!(verdict(&[(1, 7), (2, 7)], &[&[(1, 8), (2, 7)], &[(1, 8)]]), HashComparison::Agrees);
        assert_eq!(verdict(&[(1, 7)], &[&[(1, 8), (2, 8)], &[(1, 8), (2, 8)]]), HashComparison::Differs(1));
        // The others no longer keep a common checkpoint.
        assert_eq!(verdict(&[(1, 7)], &[&[(9, 8)], &[(9, 8)]]), HashComparison::Open);
    }
}
