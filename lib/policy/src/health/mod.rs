//! Turns the servers' health reports into actions (design/health.md).
//!
//! Each server samples itself, and [`Tracker`] makes its [`HealthReport`]. The servers exchange these. [`decide`] then
//! says what one server does: hand over, delay its campaigns, be unready, or refuse growth. [`Clocks`] says
//! how a primary corrects the logged time.
//!
//! Raft replaces only a silent primary. One with a hung disk still sends heartbeats, so it must step down by
//! itself. But that helps only if another server would do better, so the decision needs the reports of all.
//! For example, the primary's sync has taken 2 s. If the followers still commit without its disk, it hands
//! over to one of them. If their syncs hang too, as on a shared disk, it stays.

mod cause;
mod clocks;
mod hand_over;
mod report;
#[cfg(test)]
mod tests;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use self::cause::Cause;
pub use self::clocks::{Clocks, MIN_LEAD, SAME_TIME};
pub use self::hand_over::SLOWNESS_MEMORY;
use self::report::PROBATION;
pub use self::report::{DISK_FLOOR, Disk, Flush, HANG, HealthReport, STALLED_SYNC, Wait};
pub use self::tracker::{Sample, Tracker};
use crate::NodeId;
use crate::quorum::Quorum;

/// How long entries may wait for the disks of a quorum. `silence_limit` is that of [`View`].
pub fn commit_limit(silence_limit: Duration) -> Duration {
    silence_limit.max(Duration::from_secs(3))
}

/// All that one server knows now.
#[derive(Debug, Clone)]
pub struct View {
    /// Its node id.
    pub id: NodeId,
    /// The voters.
    pub quorum: Quorum,
    /// The leader according to Raft, even if that has died or has lost its quorum.
    pub leader: Option<NodeId>,
    /// Whether this server hears that leader, or is that leader and hears a quorum.
    pub hears_primary: bool,
    /// After this time, a silent server counts as unreachable.
    pub silence_limit: Duration,
    /// The election timeout in force.
    pub election_timeout: Duration,
    /// Its own report.
    pub own: HealthReport,
    /// The other voters that have ever answered.
    pub peers: BTreeMap<NodeId, Peer>,
}

/// What a server knows about another voter.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// Its last report.
    pub report: HealthReport,
    /// The time since that was requested.
    pub age: Duration,
    /// False if a later request has failed.
    pub answers: bool,
    /// On the primary: the index of the last entry that it is known to have.
    pub matched: Option<u64>,
    /// On the primary: whether it answers heartbeats, and lacks at most a few entries.
    pub is_caught_up: bool,
}

/// What the earlier decisions of a server leave for the next.
#[derive(Debug, Clone, Default)]
pub struct Recent {
    /// How long it has led with each of its causes.
    pub lasted: BTreeMap<Cause, Duration>,
    /// How long it has heard no primary.
    pub leaderless: Duration,
    /// Whether the others have committed an entry since its running sync has stalled.
    pub commits_beside_sync: bool,
}

/// What a server does until its next decision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthDecision {
    /// All that is wrong with it.
    pub causes: BTreeSet<Cause>,
    /// What the reports of the other voters show, if they answer.
    pub peer_causes: BTreeMap<NodeId, BTreeSet<Cause>>,
    /// It transfers leadership to this voter.
    pub hand_over: Option<(NodeId, Cause)>,
    /// It logs an entry, to learn whether the others can commit without its disk.
    pub probes: bool,
    /// It does not stand for election.
    pub delays_campaign: bool,
    /// No quorum can commit without a low disk. So a primary refuses growth, and a follower takes all entries.
    pub quorum_is_low: bool,
    /// The primary cannot commit. Its quorum may need a snapshot, which may then use a part of the reserve.
    pub primary_stalls: bool,
    /// The memory that a quorum has, in bytes.
    pub memory: Option<u64>,
    /// A quorum has nearly used that up, whatever the rows count. So a primary refuses growth.
    pub memory_is_tight: bool,
}

impl View {
    fn leads(&self) -> bool {
        self.leader == Some(self.id)
    }

    fn answering(&self, id: NodeId) -> Option<&Peer> {
        self.peers.get(&id).filter(|peer| peer.answers)
    }

    /// The current report of any voter.
    fn report(&self, id: NodeId) -> Option<&HealthReport> {
        if id == self.id { Some(&self.own) } else { self.answering(id).map(|peer| &peer.report) }
    }
}

/// Decides what one server does now.
pub fn decide(view: &View, recent: &Recent) -> HealthDecision {
    let causes = cause::find(view);
    let is_primary = view.leads() && view.hears_primary;
    let hand_over = |cause: &Cause| Some((hand_over::target(*cause, view, recent)?, *cause));
    let answering = view.peers.iter().filter(|(_, peer)| peer.answers);
    HealthDecision {
        peer_causes: answering.map(|(id, peer)| (*id, cause::in_report(*id, &peer.report, view))).collect(),
        hand_over: if is_primary { causes.iter().find_map(hand_over) } else { None },
        probes: view.leads() && causes.contains(&Cause::HungSync) && !recent.commits_beside_sync,
        delays_campaign: delays_campaign(view, &causes, recent),
        quorum_is_low: quorum_is_low(view),
        primary_stalls: view.leader.and_then(|id| view.report(id)).is_some_and(|primary| {
            primary.commit_wait >= commit_limit(view.silence_limit)
                || primary.quorum_silence >= view.silence_limit
        }),
        memory: memory(view),
        memory_is_tight: view.quorum.is_met(|id| view.report(*id).is_some_and(HealthReport::is_memory_tight)),
        causes,
    }
}

/// A server that would step down again lets the others try first. So does one that has just stepped down, because its
/// log is the longest. It stands only if none of them wins.
fn delays_campaign(view: &View, causes: &BTreeSet<Cause>, recent: &Recent) -> bool {
    let is_unfit = [Cause::Witness, Cause::WrongState, Cause::Stuck, Cause::Behind];
    let has_stepped_down = view.own.gave_way.as_ref().is_some_and(|(_, ago)| *ago < PROBATION);
    let should =
        is_unfit.iter().any(|cause| causes.contains(cause)) || !view.own.disk_works() || has_stepped_down;
    should && recent.leaderless < 2 * view.election_timeout
}

/// Only a primary and a low server act on this.
fn quorum_is_low(view: &View) -> bool {
    let is_low = |id: &NodeId| view.report(*id).map(HealthReport::is_disk_low);
    let some_are_low = view.leads() && view.quorum.voters().into_iter().any(|id| is_low(id) == Some(true));
    (view.own.is_disk_low() || some_are_low) && !view.quorum.is_met(|id| is_low(id) == Some(false))
}

/// A silent voter counts with its last report. If too few have ever answered, the least memory counts.
fn memory(view: &View) -> Option<u64> {
    let own = view.own.memory_limit?;
    let limit =
        |id: &NodeId| if *id == view.id { Some(own) } else { view.peers.get(id)?.report.memory_limit };
    view.quorum
        .reached(limit)
        .or_else(|| view.quorum.voters().into_iter().filter_map(limit).min())
        .or(Some(own))
}
