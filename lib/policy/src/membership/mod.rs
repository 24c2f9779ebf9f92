//! The membership policy: [`plan`] is a pure function from a manager's observations to the next
//! membership change and its reason.
//!
//! - A plan contains at most one membership change. The manager sends it with the membership for
//!   which it was planned. So if two managers make the same plan, one of them is refused.
//! - A member is dead if the view says so *and* the primary has lost contact with it, both for the
//!   stabilisation time. One of the two is not enough.
//! - No change leaves fewer live voters than its quorum (invariant 8), or fewer voters than a
//!   majority of the target size (the floor).
//! - Replacing a dead voter comes before removing it, and is one change: {1,2,3} becomes {1,2,4},
//!   without {1,2,3,4} or {1,2} in between.
//! - Without a witness, a dead voter that can return keeps its vote until another server takes it.
//!   Only after `remove-after` does the cluster shrink, and not below three voters. So any majority
//!   of the machines can commit, in whatever order they fail and return.
//! - The witness votes while there are at most two data voters. It gives up the leadership as soon
//!   as possible.
//!
//! [`plan`] tries the rules in a fixed order, and takes the first change that is allowed. A rule
//! that wants a change which is not allowed yet adds a line to [`Plan::waits`].
//!
//! For example, S1, S2 and S3 vote, S4 is a learner that has caught up, and S3 dies. At first, each plan only
//! waits. Once S3 has been dead for the stabilisation time, the plan gives its vote to S4. The function keeps
//! nothing between two calls, so a test is a list of observations and the expected plans (`testdata/`).

#[cfg(test)]
mod histories;
#[cfg(test)]
mod model;
mod observe;
mod redundancy;
#[cfg(test)]
mod tests;

pub use observe::{Durations, Observer, Sample};
pub use redundancy::{Part, Watch, missing};

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::NodeId;
use crate::quorum::majority;

/// The fewest voters that survive a failure.
const MIN_TOLERANT_VOTERS: usize = 3;

/// The cluster's settings that the policy needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The wanted number of data servers that vote.
    pub target_size: usize,
    /// How long a member must be dead, or steady, before the manager changes anything because of
    /// it.
    pub stabilization: Duration,
    /// Whether the manager launches dead servers again.
    pub relaunch: bool,
}

/// The cluster, as the manager observes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    /// The cluster's settings.
    pub settings: Settings,
    /// Whether a current view is available.
    pub view: bool,
    /// The primary's node id, if one is known.
    pub primary: Option<NodeId>,
    /// Whether a change of the voters has begun but is not finished (joint consensus).
    pub joint: bool,
    /// The members, sorted by node id.
    pub members: Vec<Member>,
    /// The servers in the view whose processes are down.
    pub down: Vec<Down>,
    /// The names of servers that were removed but still run. The primary knows them, because they
    /// contact it.
    pub strays: Vec<String>,
    /// The changes that were recently refused, each with the reason. Other changes take precedence.
    pub refused: Vec<(Change, String)>,
}

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's node id.
    pub id: NodeId,
    /// The member's name.
    pub name: String,
    /// Whether the member is a witness: it serves no clients, and only votes if there are at most
    /// two data voters.
    pub witness: bool,
    /// Whether the member votes.
    pub voter: bool,
    /// How long the member has been dead in the view, or another replica has been running under its
    /// name.
    pub view_dead: Option<Duration>,
    /// The other replica that runs under the member's name, if there is one. Then the member itself
    /// does not run.
    pub other: Option<Other>,
    /// How long the primary has had no contact with the member.
    pub silent: Option<Duration>,
    /// How long the member has been ready and caught up.
    pub steady: Option<Duration>,
    /// Whether the member has lost log entries that it had acknowledged. It never votes or serves
    /// again under this node id, but its server may rejoin under a new one.
    pub fenced: bool,
    /// Whether the member has been absent for the setting `remove-after`.
    pub overdue: bool,
}

/// A replica that runs under the name of a member without being that member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Other {
    /// A replica of the same cluster with another node id, for example on an old disk.
    Node(NodeId),
    /// A replica of another cluster.
    Foreign,
}

/// A server whose process is down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Down {
    /// The server's name.
    pub name: String,
    /// The number of the launch whose process has exited.
    pub incarnation: u64,
    /// Whether an operator holds the server down.
    pub held: bool,
}

/// A membership change, or a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Finishes the change that an earlier primary has left half done.
    Finish,
    /// Makes a server that was removed a learner again.
    TakeBack {
        /// The server's name.
        name: String,
    },
    /// Replaces a voter by a learner, in one change.
    Replace {
        /// The voter.
        old: NodeId,
        /// The learner.
        new: NodeId,
    },
    /// Makes a learner a voter.
    Promote {
        /// The learner.
        new: NodeId,
    },
    /// Makes a voter a learner.
    Demote {
        /// The voter.
        old: NodeId,
    },
    /// Removes a member from the cluster.
    Remove {
        /// The member.
        old: NodeId,
    },
    /// Transfers the leadership.
    Transfer {
        /// The next primary, which is a voter.
        to: NodeId,
    },
}

/// The decisions of the policy for the moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The servers to launch again. Launches do not depend on the membership change.
    pub launch: Vec<Down>,
    /// The next membership change, and the reason for it.
    pub change: Option<(Change, String)>,
    /// The changes that the policy wants but cannot make yet, each with the reason.
    pub waits: Vec<String>,
    /// Facts that only an operator can change.
    pub notes: Vec<String>,
}

/// Decides what to do next.
pub fn plan(seen: &Observation) -> Plan {
    let down = seen.down.iter().filter(|down| seen.settings.relaunch && !down.held);
    let mut plan = Plan { launch: down.cloned().collect(), ..Plan::default() };
    for down in seen.down.iter().filter(|down| down.held) {
        plan.notes.push(format!("{} is held down. `quorate doctor` says how to start it", down.name));
    }
    let Some(primary) = seen.primary else {
        plan.waits.push("no primary is known, so the membership cannot be changed".to_owned());
        return plan;
    };
    if seen.joint {
        let why = "an earlier primary has left this change half done; until it is finished, each commit \
                   needs two majorities";
        match seen.refused.iter().find(|(refused, _)| *refused == Change::Finish) {
            None => plan.change = Some((Change::Finish, why.to_owned())),
            Some((_, cause)) => {
                plan.waits.push(format!("{why}; the last attempt to finish it was refused: {cause}"))
            }
        }
        return plan;
    }
    if !seen.view {
        plan.waits.push("the view is not available; without it, no server counts as dead".to_owned());
    }
    let rules = [
        replace_wiped,
        replace_dead,
        forget_dead,
        lead_without_witness,
        spare_witness,
        fill,
        shrink,
        take_back,
    ];
    let mut turn = Turn { seen, primary, waits: Vec::new(), notes: Vec::new() };
    plan.change = rules.iter().find_map(|rule| {
        let (change, why) = rule(&mut turn)?;
        let Some((_, cause)) = seen.refused.iter().find(|(refused, _)| *refused == change) else {
            return Some((change, why));
        };
        turn.waits
            .push(format!("cannot {} yet: the last attempt was refused: {cause}", seen.describe(&change)));
        None
    });
    plan.waits.append(&mut turn.waits);
    plan.notes.append(&mut turn.notes);
    let data = turn.data_voters();
    let target = seen.settings.target_size;
    let spare = seen.members.iter().any(|member| !member.voter && !member.witness);
    if data < target && !spare && plan.change.is_none() {
        plan.notes
            .push(format!("{data} of {target} data servers vote, and no other data server is available"));
    }
    plan
}

/// The state of one call of [`plan`], while it tries the rules.
struct Turn<'a> {
    seen: &'a Observation,
    primary: NodeId,
    waits: Vec<String>,
    notes: Vec<String>,
}

type Decision = Option<(Change, String)>;

impl<'a> Turn<'a> {
    fn voters(&self) -> impl Iterator<Item = &'a Member> + use<'a> {
        self.seen.members.iter().filter(|member| member.voter)
    }

    fn data_voters(&self) -> usize {
        self.voters().filter(|member| !member.witness).count()
    }

    /// The minimum number of voters.
    fn floor(&self) -> usize {
        majority(self.seen.settings.target_size)
    }

    /// Returns how long both the view and the primary have considered the member dead.
    ///
    /// For the old node of a wiped or fenced server, only the primary counts: the view may not know
    /// yet which node runs under the name.
    fn dead_for(&self, member: &Member) -> Option<Duration> {
        if self.newer(member).is_some() || member.fenced {
            return member.silent;
        }
        if !self.seen.view || member.id == self.primary {
            return None;
        }
        Some(member.view_dead?.min(member.silent?))
    }

    /// The newer member with the same name, if the server has rejoined under a new node id.
    fn newer(&self, old: &Member) -> Option<&'a Member> {
        self.seen.members.iter().find(|member| member.name == old.name && member.id > old.id)
    }

    /// Whether a data server has rejoined as a new node, which will replace it after
    /// catching up. At first, neither the view nor the primary has had contact with the new node.
    /// So it only counts as failed once it is dead.
    fn rejoins(&self, member: &Member) -> bool {
        // Then the quorum is the same with it and without it.
        let is_only_loss = self.voters().count() % 2 == 1
            && self.voters().all(|voter| voter.id == member.id || voter.silent.is_none() && !voter.fenced);
        (member.fenced || is_only_loss)
            && !member.witness
            && self.newer(member).is_some_and(|newer| !self.dead(newer))
    }

    /// Whether the member has been dead for long enough to act on it.
    fn dead(&self, member: &Member) -> bool {
        self.dead_for(member).is_some_and(|time| time >= self.seen.settings.stabilization)
    }

    fn has_witness(&self) -> bool {
        self.seen.members.iter().any(|member| member.witness)
    }

    /// Whether the member's server has lost this replica, so that waiting for it is pointless.
    fn is_lost(&self, member: &Member) -> bool {
        // If another member answers in its place, only their addresses have changed.
        let is_old_disk = |id| self.seen.members.iter().all(|member| member.id != id);
        member.fenced
            || self.newer(member).is_some()
            || matches!(member.other, Some(Other::Node(id)) if is_old_disk(id))
    }

    /// Whether the learner is the new replica of a voter.
    fn succeeds_a_voter(&self, learner: &Member) -> bool {
        self.voters().any(|voter| voter.name == learner.name)
    }

    fn why_dead(&self, dead: &Member) -> String {
        match (self.newer(dead), dead.other) {
            (Some(newer), _) if dead.fenced => format!("{dead} {LOST}; it has rejoined as {newer}"),
            (None, _) if dead.fenced => format!("{dead} {LOST}; it has not rejoined"),
            (Some(newer), _) => format!("{dead} was wiped, and has rejoined as {newer}"),
            (None, Some(other)) => format!("{dead} is not running: {other} is running under its name"),
            (None, None) => format!("{dead} is dead according to both the view and the primary"),
        }
    }

    /// Returns the learner that has been steady longest, if one has been steady long enough to
    /// vote. It is the least likely to fail soon.
    fn candidate(&self, witness: bool) -> Option<&'a Member> {
        let learners = self.seen.members.iter().filter(|member| !member.voter && member.witness == witness);
        // A machine must not get a second vote.
        let steady = learners.filter(|member| self.steady(member) && !self.succeeds_a_voter(member));
        steady.max_by_key(|member| (member.steady, std::cmp::Reverse(member.id)))
    }

    /// Whether the member has been ready long enough to become a voter.
    fn steady(&self, member: &Member) -> bool {
        self.has_caught_up(member) && member.steady >= Some(self.seen.settings.stabilization)
    }

    fn has_caught_up(&self, member: &Member) -> bool {
        !member.fenced && member.silent.is_none() && member.view_dead.is_none() && member.steady.is_some()
    }

    /// Adds the reasons why the learners, or the witness, cannot become voters yet.
    fn wait_for_learners(&mut self, witness: bool) {
        for learner in self.seen.members.iter().filter(|member| !member.voter && member.witness == witness) {
            if witness && self.dead(learner) {
                self.notes.push(format!("{learner} is dead, so it cannot be the third voter"));
                continue;
            }
            let state = match (learner.silent, learner.steady) {
                (Some(_), _) => "the primary has no contact with it".to_owned(),
                (None, None) => "it has not caught up, or its disk is full".to_owned(),
                (None, Some(_)) if self.succeeds_a_voter(learner) => "its old replica still votes".to_owned(),
                (None, Some(time)) => {
                    let wanted = self.seen.settings.stabilization;
                    format!("it has been ready for {}s, and needs {wanted:.0?}", time.as_secs())
                }
            };
            let wait = format!("cannot promote {learner} yet: {state}");
            if !self.waits.contains(&wait) {
                self.waits.push(wait);
            }
        }
    }

    /// Whether a change of the voters is safe: afterwards, enough voters are live according to the
    /// view and the primary, and the number of voters is not below the floor. If it is not safe,
    /// this adds the reason to `waits`.
    fn allowed(&mut self, what: &str, without: Option<NodeId>, with: Option<NodeId>) -> bool {
        let ids: BTreeSet<NodeId> =
            self.voters().map(|member| member.id).filter(|id| Some(*id) != without).chain(with).collect();
        let live = |id: &&NodeId| {
            let member = self.seen.members.iter().find(|member| member.id == **id);
            member
                .is_some_and(|member| !member.fenced && member.silent.is_none() && member.view_dead.is_none())
        };
        let live = ids.iter().filter(live).count();
        let quorum = majority(ids.len());
        let floor = self.floor();
        if live < quorum {
            self.waits.push(format!(
                "cannot {what}: only {live} of {} voters would be live, and {quorum} are needed",
                ids.len()
            ));
            return false;
        }
        // A new cluster starts below the floor. It must be able to grow.
        if ids.len() < floor && ids.len() < self.voters().count() {
            self.waits.push(format!(
                "cannot {what}: only {} voters would be left, and the minimum is {floor}",
                ids.len()
            ));
            return false;
        }
        true
    }
}

/// Why a member is fenced.
const LOST: &str = "is fenced because it lost log entries that it had acknowledged";

/// Adds the reasons why voters that seem to have failed do not count as dead yet.
fn wait_for_suspects(turn: &mut Turn<'_>) {
    let seen = turn.seen;
    for member in turn.voters().filter(|member| !turn.dead(member)).collect::<Vec<_>>() {
        let why = match (member.view_dead, member.silent) {
            _ if member.fenced => {
                let wanted = seen.settings.stabilization;
                format!(
                    "{member} {LOST}; its place is kept for {wanted:.0?}, so that it can rejoin as a new \
                     replica"
                )
            }
            _ if turn.newer(member).is_some() => {
                format!("{member} was wiped; its place is kept for {:.0?}", seen.settings.stabilization)
            }
            (Some(_), Some(_)) if seen.view => {
                let time = turn.dead_for(member).unwrap_or_default();
                let wanted = seen.settings.stabilization;
                let dead = match member.other {
                    Some(other) => format!("{other} has been running under the name of {member} for"),
                    None => format!("{member} has been dead for"),
                };
                format!("{dead} {}s; the manager acts after {wanted:.0?}", time.as_secs())
            }
            (Some(_), None) if seen.view && member.other.is_some() => {
                let other = member.other.map(|other| other.to_string()).unwrap_or_default();
                turn.notes.push(format!(
                    "two servers use the name {}: the primary is in contact with {member}, but the view \
                     shows {other}; stop one of them",
                    member.name
                ));
                continue;
            }
            (Some(_), None) if seen.view => {
                format!("{member} is dead in the view, but the primary is in contact with it")
            }
            (None, Some(_)) if seen.view => {
                format!("the primary has no contact with {member}, but it is alive in the view")
            }
            _ => continue,
        };
        turn.waits.push(why);
    }
}

/// Gives the vote of a lost replica to its successor, as soon as that has caught up. The old one cannot
/// return, so waiting would only prolong the time without redundancy.
fn replace_wiped(turn: &mut Turn<'_>) -> Decision {
    let lost = turn.voters().filter(|old| !old.witness && old.silent.is_some());
    let mut successors = lost.filter_map(|old| Some((old, turn.newer(old)?)));
    let (old, new) = successors.find(|(_, new)| !new.voter && !new.witness && turn.has_caught_up(new))?;
    replace(turn, old, new)
}

/// Replaces or removes a dead voter. Those that cannot return come first.
fn replace_dead(turn: &mut Turn<'_>) -> Decision {
    wait_for_suspects(turn);
    let dead = turn.voters().filter(|member| turn.dead(member));
    let (mut dropped, awaited): (Vec<_>, Vec<_>) =
        dead.partition(|dead| turn.has_witness() || turn.is_lost(dead));
    dropped.sort_by_key(|dead| turn.rejoins(dead));
    let decision = dropped.first().and_then(|dead| replace_or_remove(turn, dead));
    decision.or_else(|| awaited.into_iter().find_map(|dead| replace_or_keep(turn, dead)))
}

/// Gives the vote of a dead voter to a spare. Without one, the voter keeps it until it is overdue.
fn replace_or_keep(turn: &mut Turn<'_>, dead: &Member) -> Decision {
    let voters = turn.data_voters();
    let target = turn.seen.settings.target_size;
    let why = turn.why_dead(dead);
    let spare = turn.candidate(false);
    // These cases belong to `shrink` and `fill`. A learner that can get a vote of its own is no spare.
    if voters > target || voters < target && spare.is_some() {
        return None;
    }
    if let Some(new) = spare {
        return replace(turn, dead, new);
    }
    let may_shrink = voters > turn.floor().max(MIN_TOLERANT_VOTERS);
    if may_shrink && dead.overdue {
        let why = format!("{why}; no server has replaced it within remove-after");
        return turn
            .allowed(&format!("remove {dead}"), Some(dead.id), None)
            .then_some((Change::Remove { old: dead.id }, why));
    }
    turn.wait_for_learners(false);
    turn.notes.push(format!(
        "{dead} is dead, and keeps its vote until another server takes it{}. If it is lost, run `quorate \
         cluster remove {}`",
        if may_shrink { " or remove-after has passed" } else { "" },
        dead.name
    ));
    None
}

fn replace(turn: &mut Turn<'_>, dead: &Member, new: &Member) -> Decision {
    let why = format!("{}; {new} has caught up", turn.why_dead(dead));
    turn.allowed(&format!("replace {dead} by {new}"), Some(dead.id), Some(new.id))
        .then_some((Change::Replace { old: dead.id, new: new.id }, why))
}

/// Replaces a dead voter by a learner or the witness. If neither is available, removes it.
fn replace_or_remove(turn: &mut Turn<'_>, dead: &Member) -> Decision {
    let why = turn.why_dead(dead);
    // A data server does not replace a dead witness here. If there are too few data voters, `fill`
    // promotes one.
    if !dead.witness {
        let successor = turn.newer(dead).filter(|new| !new.voter && turn.steady(new));
        let spare = successor.or(turn.candidate(false));
        // The witness only votes if at most two data voters are left, or if the floor requires it.
        let left = turn.data_voters().saturating_sub(1);
        let needs_witness = left <= 2 || turn.voters().count() <= turn.floor();
        let witness = if needs_witness { turn.candidate(true) } else { None };
        if let Some(decision) = spare.or(witness).and_then(|new| replace(turn, dead, new)) {
            return Some(decision);
        }
    }
    if turn.rejoins(dead) {
        // Removing it now would not help: the quorum of the other voters would stay the same.
        turn.waits.push(format!("{why}; its place is kept until the new node has caught up"));
        return None;
    }
    let (what, change) = if dead.witness {
        // A dead witness stays a learner, so that the cluster still expects a witness.
        ("demote", Change::Demote { old: dead.id })
    } else {
        ("remove", Change::Remove { old: dead.id })
    };
    turn.allowed(&format!("{what} {dead}"), Some(dead.id), None)
        .then(|| (change, format!("{why}; no server can replace it")))
}

/// Removes a dead learner, and a learner whose server has rejoined under a new node id. A dead
/// witness stays, because a cluster without a witness would count as complete.
fn forget_dead(turn: &mut Turn<'_>) -> Decision {
    let learners = || turn.seen.members.iter().filter(|member| !member.voter);
    if let Some(old) = learners().find(|old| old.silent.is_some() && turn.newer(old).is_some()) {
        return Some((Change::Remove { old: old.id }, turn.why_dead(old)));
    }
    let stays = |member: &Member| member.witness && member.other.is_none();
    let dead = learners().find(|member| turn.dead(member) && !stays(member))?;
    Some((Change::Remove { old: dead.id }, turn.why_dead(dead)))
}

/// Transfers the leadership from the witness to a data server.
fn lead_without_witness(turn: &mut Turn<'_>) -> Decision {
    let leads = turn.voters().find(|member| member.witness && member.id == turn.primary)?;
    let fit = |member: &&Member| {
        !member.witness && !member.fenced && member.silent.is_none() && member.view_dead.is_none()
    };
    let to = turn.voters().filter(|member| fit(member) && member.steady.is_some());
    match to.max_by_key(|member| member.steady) {
        Some(to) => {
            let why = format!("{leads} is the primary, but a witness serves no clients");
            Some((Change::Transfer { to: to.id }, why))
        }
        None => {
            turn.waits.push(format!(
                "{leads} stays the primary: no data server with a vote is live and has caught up"
            ));
            None
        }
    }
}

/// Takes the vote from the witness if there are three data voters, or a learner that can become the
/// third one.
fn spare_witness(turn: &mut Turn<'_>) -> Decision {
    let witness = turn.voters().find(|member| member.witness)?;
    let data = turn.data_voters();
    let target = turn.seen.settings.target_size;
    // The witness keeps its vote if the floor requires it.
    if data >= 3 && turn.voters().count() > turn.floor() || target == 1 {
        let why = format!("{data} of {target} data servers vote, so the witness does not need to");
        return turn
            .allowed("demote the witness", Some(witness.id), None)
            .then_some((Change::Demote { old: witness.id }, why));
    }
    if data != 2 || target <= data {
        return None;
    }
    let new = turn.candidate(false)?;
    let why = format!("{new} has caught up as the third data server, so the witness no longer needs to vote");
    turn.allowed(&format!("replace the witness by {new}"), Some(witness.id), Some(new.id))
        .then_some((Change::Replace { old: witness.id, new: new.id }, why))
}

/// Promotes a learner if there are fewer data voters than the target size, and the witness if there
/// are two data voters.
fn fill(turn: &mut Turn<'_>) -> Decision {
    let data = turn.data_voters();
    let target = turn.seen.settings.target_size;
    if data < target {
        if let Some(new) = turn.candidate(false) {
            let why = format!("{new} has caught up, and only {data} of {target} data servers vote");
            return turn
                .allowed(&format!("promote {new}"), None, Some(new.id))
                .then_some((Change::Promote { new: new.id }, why));
        }
        turn.wait_for_learners(false);
    }
    if !(data == 2 && target >= 2 && turn.voters().count() == 2) {
        return None;
    }
    let Some(new) = turn.candidate(true) else {
        turn.wait_for_learners(true);
        return None;
    };
    let why =
        "only two data servers vote; with the witness as third voter, either of them may fail".to_owned();
    turn.allowed("promote the witness", None, Some(new.id)).then_some((Change::Promote { new: new.id }, why))
}

/// Demotes a data voter if there are more than the target size: the one that has been away longest, or
/// else one that lags, or else the newest. The primary stays.
fn shrink(turn: &mut Turn<'_>) -> Decision {
    let data = turn.data_voters();
    let target = turn.seen.settings.target_size;
    let spare = || turn.voters().filter(|member| !member.witness && member.id != turn.primary);
    let old = (data > target).then(spare)?.max_by_key(|member| {
        (turn.is_lost(member), member.silent, member.view_dead, member.steady.is_none(), member.id)
    })?;
    turn.allowed(&format!("demote {old}"), Some(old.id), None).then(|| {
        (Change::Demote { old: old.id }, format!("{data} data servers vote, but the target size is {target}"))
    })
}

/// Makes a server that was removed, but has returned with its data, a learner again.
fn take_back(turn: &mut Turn<'_>) -> Decision {
    // The primary's list of strays may be outdated.
    let member = |name: &&String| turn.seen.members.iter().any(|member| member.name == **name);
    // The server may have contacted the primary before it went down.
    let down = |name: &&String| turn.seen.down.iter().any(|down| down.name == **name);
    let name = turn.seen.strays.iter().find(|name| !member(name) && !down(name))?;
    let why = format!("{name} was removed, but has returned with its data");
    Some((Change::TakeBack { name: name.clone() }, why))
}

impl Plan {
    /// Whether the plan neither contains a membership change nor waits for one. Launches do not
    /// count, because the plan keeps launching a server that hangs.
    pub fn is_idle(&self) -> bool {
        self.change.is_none() && self.waits.is_empty()
    }
}

impl fmt::Display for Other {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node {id}"),
            Self::Foreign => f.write_str("a server of another cluster"),
        }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (node {})", self.name, self.id)
    }
}

impl Observation {
    /// Describes a change as a phrase, such as `remove S3 (node 3)`.
    pub fn describe(&self, change: &Change) -> String {
        let of = |id: &NodeId| {
            let member = self.members.iter().find(|member| member.id == *id);
            member.map_or_else(|| format!("node {id}"), Member::to_string)
        };
        match change {
            Change::Finish => "finish the half-done membership change".to_owned(),
            Change::TakeBack { name } => format!("take {name} back"),
            Change::Replace { old, new } => format!("replace {} by {}", of(old), of(new)),
            Change::Promote { new } => format!("promote {}", of(new)),
            Change::Demote { old } => format!("demote {}", of(old)),
            Change::Remove { old } => format!("remove {}", of(old)),
            Change::Transfer { to } => format!("transfer the leadership to {}", of(to)),
        }
    }
}
