//! Chooses the voter to which a primary transfers leadership.
//!
//! Invariant: that voter is better at the very thing that is wrong. All servers may share one disk, and an
//! election would not make it faster. So only a report counts that was requested after the cause had appeared.

use std::time::Duration;

use super::report::{DISK_FLOOR, HANG};
use super::{Cause, Peer, Recent, View};
use crate::NodeId;

/// How long a cause must last before the role goes to a voter that may lack entries. That needs an election, so
/// a voter that has caught up gets the first try.
const GRACE: Duration = Duration::from_secs(1);
/// After a link has healed, a peer's report can miss it for this long.
const RECONNECT: Duration = Duration::from_secs(4);
/// For this long, slowness counts against a server, and against a second hand-over. A primary reads and syncs
/// more than its followers, so the role could otherwise circle among disks that are all slow.
pub const SLOWNESS_MEMORY: Duration = Duration::from_secs(300);

/// Returns the best voter that does not have this cause.
pub(super) fn target(cause: Cause, view: &View, recent: &Recent) -> Option<NodeId> {
    if follows_role(cause, view) {
        return None;
    }
    let voters = view.quorum.voters().into_iter().filter_map(|id| Some((*id, view.answering(*id)?)));
    let better = voters.filter(|(id, peer)| is_better(cause, *id, peer, view, recent));
    let rank = |(id, peer): &(NodeId, &Peer)| {
        let serves = !view.quorum.is_witness(id);
        (peer.report.is_sound(), serves && peer.is_caught_up, peer.report.is_ready(), peer.matched, serves)
    };
    better.max_by_key(rank).map(|(id, _)| id)
}

/// Whether the last primary has stepped down for the same slowness, and has recovered as a follower. A disk that has
/// stopped gets no such credit, because staying would be an outage.
fn follows_role(cause: Cause, view: &View) -> bool {
    let gave_way =
        view.peers.values().filter_map(|peer| Some((peer.report.gave_way.as_ref()?, &peer.report)));
    let Some(((name, ago), last)) = gave_way.min_by_key(|((_, ago), _)| *ago) else { return false };
    let has_recovered = match cause {
        Cause::SlowSyncs => last.disk_works(),
        Cause::SlowReads => last.reads.time.is_zero(),
        _ => return false,
    };
    name == cause.name() && *ago < SLOWNESS_MEMORY && has_recovered
}

fn is_better(cause: Cause, id: NodeId, peer: &Peer, view: &View, recent: &Recent) -> bool {
    let own = &view.own;
    let theirs = &peer.report;
    let lasted = recent.lasted.get(&cause).copied().unwrap_or_default();
    let reported_after = |time: Duration| peer.age + time <= lasted;
    let could_serve = !view.quorum.is_witness(&id) && !theirs.differs && !theirs.is_blocked();
    let can_take_over = could_serve && peer.is_caught_up;
    let takes_over = can_take_over && theirs.is_sound() && reported_after(Duration::ZERO);
    let replaces_after = |time| reported_after(time) && can_replace(id, peer, view);
    // Two servers with bad disks must not pass the role back and forth.
    let is_last_resort = can_take_over && lasted >= view.election_timeout;
    match cause {
        Cause::Witness | Cause::WrongState => {
            can_take_over && theirs.is_sound() || is_last_resort && own.is_sound()
        }
        Cause::Stuck => takes_over || is_last_resort && reported_after(Duration::ZERO),
        Cause::LowDisk => {
            let takes_deletes = could_serve
                && theirs.is_ready()
                && theirs.disk.is_some_and(|disk| disk.free >= 2 * DISK_FLOOR && disk.free < disk.reserve);
            let is_exhausted = own.disk.is_some_and(|disk| disk.free < disk.floor);
            takes_over || replaces_after(GRACE) || is_exhausted && takes_deletes && reported_after(GRACE)
        }
        Cause::HungSync => {
            takes_over && recent.commits_beside_sync || own.sync.time >= HANG + GRACE && replaces_after(GRACE)
        }
        Cause::SlowSyncs => replaces_after(Duration::ZERO),
        // A mass delete makes the flushes of all servers slow. Another primary would then refuse writes too.
        Cause::HungFlush => {
            theirs.flush.backlog_percent < 50
                && (takes_over && theirs.flush.revision > own.flush.revision || replaces_after(GRACE))
        }
        Cause::NoCommit => replaces_after(GRACE),
        Cause::ClosedPort => replaces_after(RECONNECT),
        Cause::SlowReads => {
            takes_over && theirs.reads.time.is_zero() && !theirs.reads.was_long(SLOWNESS_MEMORY)
        }
        Cause::Behind => false,
    }
}

/// Whether the peer and the voters that it reaches are a quorum that works without this server.
///
/// The voters that follow this server are a quorum too. So if there is such a quorum, one of its members answers.
fn can_replace(id: NodeId, peer: &Peer, view: &View) -> bool {
    let works = |voter: &NodeId| {
        let is_reached = peer.report.reaches.as_ref().is_some_and(|it| it.get(voter) == Some(&true));
        *voter != view.id
            && (*voter == id || is_reached)
            && view.answering(*voter).is_none_or(|known| known.report.works())
    };
    peer.report.works() && view.quorum.is_met(works)
}
