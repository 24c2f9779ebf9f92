//! Waits until more voters than a majority have an applied command on disk.
//!
//! The primary knows which entries each voter has synced, because it commits by them. While requests
//! wait, one task asks it for that, in rounds. So other commands cost nothing, the number of messages
//! does not grow with the number of requests, and a wait continues with the next primary.
//!
//! Invariant: the primary reports only committed revisions. These mean the same command on every
//! server, so even the report of a replaced primary is true.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_policy::quorum::majority;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::State;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::{Code, NodeError};
use crate::message::{Reply, Request};
use crate::node::shared::core::{Core, RETRY_PAUSE};
use crate::node::shared::lanes::Lanes;

/// Maximum number of requests that wait for copies on one server.
const MAX_WAITING: usize = 4096;
/// The pause after the first round of a request. It doubles up to [`RETRY_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(1);

/// For each voter, the revision up to which it is known to have all commands on disk.
type Synced = BTreeMap<NodeId, u64>;

/// A request that waits for a round.
struct Waiting {
    revision: u64,
    /// The number of voters; `None` for all.
    wanted: Option<usize>,
    reply: oneshot::Sender<usize>,
}

impl Waiting {
    /// Returns the number of copies, if there are enough.
    fn enough(&self, synced: &Synced) -> Option<usize> {
        let copies = synced.values().filter(|upto| **upto >= self.revision).count();
        (copies > 0 && copies >= self.wanted.unwrap_or(synced.len())).then_some(copies)
    }
}

/// The part that counts the copies of commands.
pub(crate) struct Copies {
    core: Arc<Core>,
    state: State,
    lanes: Arc<Lanes>,
    slots: Arc<Semaphore>,
    waiting: mpsc::Sender<Waiting>,
    /// The result of the last round. It is empty if no primary answered, or if nobody waits.
    latest: Mutex<Synced>,
}

/// The requests that wait for [`run`].
pub(crate) struct Inbox(mpsc::Receiver<Waiting>);

impl Copies {
    pub(crate) fn new(core: Arc<Core>, state: State, lanes: Arc<Lanes>) -> (Arc<Self>, Inbox) {
        let (waiting, inbox) = mpsc::channel(MAX_WAITING);
        let slots = Arc::new(Semaphore::new(MAX_WAITING));
        let latest = Mutex::default();
        (Arc::new(Self { core, state, lanes, slots, waiting, latest }), Inbox(inbox))
    }

    /// See [`Node::expect_copies`](crate::node::Node::expect_copies).
    pub(crate) fn expect(self: &Arc<Self>, wanted: Option<usize>) -> Result<CopyWait, NodeError> {
        let voters = self.core.voters().len();
        let majority = majority(voters);
        if let Some(wanted) = wanted.filter(|wanted| !(majority..=voters).contains(wanted)) {
            let cause = if wanted < majority { "less than a majority" } else { "more than there are voters" };
            let text = format!(
                "the requested number of copies, {wanted}, is {cause}: nothing was done. Ask for at least \
                 {majority} and at most {voters}, or for `all`"
            );
            return Err(NodeError::not_applied(Code::BadRequest, text));
        }
        let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else {
            let text = format!(
                "{MAX_WAITING} requests are already waiting for copies on this server: nothing was done. \
                 Retry later"
            );
            return Err(NodeError::not_applied(Code::Overloaded, text).retry_after(100));
        };
        Ok(CopyWait { copies: Arc::clone(self), wanted, _slot: slot })
    }

    /// Returns what the voters have synced; `None` if this server does not lead. A silent voter has
    /// nothing, because its disk may be lost.
    pub(crate) fn synced_here(&self) -> Option<Synced> {
        // One snapshot of the metrics: all indexes belong to the log of one leader.
        let indexes: Vec<_> = {
            let metrics = self.core.metrics.borrow_watched();
            let replication = metrics.replication.as_ref()?;
            let committed = metrics.local_committed.map(|id| id.index);
            let synced =
                |id: NodeId| replication.get(&id).copied().flatten().map(|id| id.index).min(committed);
            metrics.membership_config.membership().voter_ids().map(|id| (id, synced(id))).collect()
        };
        let revisions = indexes.into_iter().map(|(id, index)| {
            let index = if self.core.alive(id) { index } else { None };
            (id, index.map_or(0, |index| self.state.revision_through(index)))
        });
        Some(revisions.collect())
    }

    /// Asks the primary what the voters have synced. Returns `None` if no primary answers.
    async fn round(&self) -> Option<Synced> {
        let id = self.core.working_leader()?;
        if id == self.core.id {
            return self.synced_here();
        }
        let lane = self.lanes.to(id, &self.core.member(id)?);
        tokio::select! {
            biased;
            answer = lane.call(&Request::Synced, self.core.timing.answer_limit()) => match answer {
                Ok(Reply::Synced(synced)) => Some(synced),
                _ => None,
            },
            () = self.core.succeeded(id) => None,
        }
    }

    /// The number of copies that a commit proves. Until a membership change is committed, the old or
    /// the new voters may have committed the command. So it proves no request for all of them.
    fn committed_copies(&self, wanted: Option<usize>) -> usize {
        let sets = self.core.voter_sets();
        if wanted.is_none() && sets.windows(2).any(|pair| pair[0] != pair[1]) {
            return 1;
        }
        sets.iter().map(|voters| majority(voters.len())).min().unwrap_or(1)
    }
}

/// The right to wait for copies. It is taken before the command is proposed, so that an applied
/// command never fails at a limit.
pub struct CopyWait {
    copies: Arc<Copies>,
    wanted: Option<usize>,
    _slot: OwnedSemaphorePermit,
}

impl CopyWait {
    /// Waits until enough voters have all commands up to `revision` on disk, and returns their
    /// number. `revision` must be that of an applied command.
    ///
    /// # Errors
    /// If too few are known to have them at `deadline`.
    pub async fn until(self, revision: u64, deadline: impl Into<Instant>) -> Result<usize, TooFewCopies> {
        let copies = &*self.copies;
        let wanted = self.wanted;
        let (reply, counted) = oneshot::channel();
        let counted = async {
            copies.waiting.send(Waiting { revision, wanted, reply }).await.ok()?;
            counted.await.ok()
        };
        if let Ok(Some(count)) = timeout_at(deadline.into(), counted).await {
            return Ok(count);
        }
        let synced = copies.latest.lock().clone();
        let voters = copies.core.voters();
        let wanted = wanted.unwrap_or(voters.len());
        let (holders, missing): (Vec<_>, Vec<_>) =
            voters.into_iter().partition(|id| synced.get(id).is_some_and(|upto| *upto >= revision));
        let mut proven = copies.committed_copies(self.wanted);
        if !copies.state.read(|machine| machine.revision()).is_ok_and(|applied| applied >= revision) {
            // A server that lacks the command may also lack a change of the voters before it.
            proven = proven.min(wanted.saturating_sub(1));
        }
        let count = holders.len().max(proven);
        if count >= wanted {
            return Ok(count);
        }
        // Without a report of the primary, this server does not know which voters committed.
        let missing = if count == holders.len() {
            missing.into_iter().map(|id| copies.core.name_of(id)).collect()
        } else {
            Vec::new()
        };
        Err(TooFewCopies { count, wanted, missing })
    }
}

/// A command was applied, but too few voters were known to have it on disk at the time limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TooFewCopies {
    /// The number of voters that are known to have it.
    pub count: usize,
    /// The number of voters that were asked for.
    pub wanted: usize,
    /// The names of the other voters, if they are known.
    pub missing: Vec<String>,
}

impl fmt::Display for TooFewCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { count, wanted, missing } = self;
        write!(
            f,
            "the command was applied, but only {count} of the {wanted} requested servers are known to have \
             it on disk"
        )?;
        if !missing.is_empty() {
            write!(f, " (missing: {})", missing.join(", "))?;
        }
        f.write_str(
            ". To wait again, retry with the same session and sequence; any other retry applies the command \
             again",
        )
    }
}

/// Runs rounds while requests are waiting.
pub(crate) async fn run(copies: Arc<Copies>, Inbox(mut inbox): Inbox) {
    while let Some(first) = inbox.recv().await {
        let mut waiting = vec![first];
        let mut pause = FIRST_PAUSE;
        loop {
            while let Ok(next) = inbox.try_recv() {
                waiting.push(next);
                pause = FIRST_PAUSE;
            }
            let synced = copies.round().await.unwrap_or_default();
            let ended = |one: &mut Waiting| one.reply.is_closed() || one.enough(&synced).is_some();
            for one in waiting.extract_if(.., ended) {
                if let Some(count) = one.enough(&synced) {
                    let _ = one.reply.send(count);
                }
            }
            if waiting.is_empty() {
                copies.latest.lock().clear();
                break;
            }
            *copies.latest.lock() = synced;
            sleep(pause).await;
            pause = RETRY_PAUSE.min(pause * 2);
        }
    }
}
