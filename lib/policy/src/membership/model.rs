//! A model check of the policy and its execution: tries every interleaving of two managers, a
//! primary that executes their changes, and a bounded number of crashes and wipes.
//!
//! A manager observes and decides in one step, and sends its decision in a later one. In between,
//! anything can happen, including changes by the other manager. The primary makes a change only if
//! the membership is still the one that the manager saw, and if enough of the future voters answer.
//! The model contains no more of the executor than that. It does not model time: a server that is
//! down is presumed dead at once, which is the worst case. It also omits wrong views, half-made
//! changes and changing settings; [`super::histories`] covers these, except half-made changes.
//!
//! The model also checks progress: from every state, the cluster becomes settled if all servers
//! return, nothing else fails, and both managers continue. This is checked on one fair continuation
//! of each state, and not on all paths, because a manager that stalls for ever makes no progress.
//!
//! The test tries two failures; `QUORATE_MISHAPS=3` tries three.

use std::collections::BTreeMap;
use std::time::Duration;

use stateright::{Checker as _, Model, Property};

use super::{Change, Member, Observation, Other, Part, Settings, Watch, majority, missing, plan};
use crate::NodeId;

const WITNESS: u8 = 0;
const SERVERS: u8 = 4;
const MANAGERS: usize = 2;
const TARGET: usize = 3;
const LONG: Duration = Duration::from_secs(3_600);
/// More changes than any repair in this model needs.
const CHANGES: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    /// For each server: the node id on its disk, if there is one, and whether it runs.
    servers: Vec<(Option<NodeId>, bool)>,
    /// For each server: the node id on a disk that was taken out, and may be put back.
    old_disks: Vec<Option<NodeId>>,
    /// For each member: its server, and whether it votes.
    members: BTreeMap<NodeId, (u8, bool)>,
    /// The number of membership changes so far.
    membership: u32,
    next_id: NodeId,
    primary: Option<NodeId>,
    /// The change that each manager has decided on but not sent yet, and the membership that it
    /// saw.
    decided: Vec<Option<(Decided, u32)>>,
    /// The number of crashes and wipes that may still happen.
    mishaps: u8,
    /// The rule that a change has broken.
    broken: Option<&'static str>,
}

/// A [`Change`] in a form that can be hashed.
type Decided = (u8, NodeId, NodeId);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    Crash(u8),
    Wipe(u8),
    /// The disk that was taken out last replaces the current one.
    PutBack(u8),
    Return(u8),
    /// Another voter wins an election.
    Elect(NodeId),
    Observe(usize),
    Send(usize),
}

struct Managers {
    mishaps: u8,
}

impl World {
    fn runs(&self, id: NodeId) -> bool {
        self.members
            .get(&id)
            .is_some_and(|(server, _)| self.servers[usize::from(*server)] == (Some(id), true))
    }

    fn voters(&self) -> Vec<NodeId> {
        self.members.iter().filter(|(_, (_, voter))| *voter).map(|(id, _)| *id).collect()
    }

    fn live(&self, voters: &[NodeId]) -> bool {
        voters.iter().filter(|id| self.runs(**id)).count() >= majority(voters.len())
    }

    /// Elects a primary if there is none and a majority is live. Lets wiped servers join.
    fn settle(&mut self) {
        let voters = self.voters();
        if !self.live(&voters) {
            self.primary = None;
        } else if !self.primary.is_some_and(|id| voters.contains(&id) && self.runs(id)) {
            self.primary = voters.into_iter().find(|id| self.runs(*id));
        }
        // A server with an empty disk joins as a learner with a new node id.
        for server in 0..SERVERS {
            if self.primary.is_some() && self.servers[usize::from(server)] == (None, true) {
                self.servers[usize::from(server)].0 = Some(self.next_id);
                self.members.insert(self.next_id, (server, false));
                self.next_id += 1;
            }
        }
    }

    fn seen(&self) -> Observation {
        let member = |(&id, &(server, voter)): (&NodeId, &(u8, bool))| {
            let (node, up) = self.servers[usize::from(server)];
            let other = node.filter(|node| up && *node != id).map(Other::Node);
            let runs = self.runs(id);
            let dead = !up || other.is_some();
            Member {
                id,
                name: format!("S{server}"),
                witness: server == WITNESS,
                voter,
                view_dead: dead.then_some(LONG),
                other,
                silent: (!runs).then_some(LONG),
                steady: runs.then_some(LONG),
                fenced: false,
                overdue: false,
            }
        };
        let stray = |(server, &(node, runs)): (usize, &(Option<NodeId>, bool))| {
            (runs && node.is_some_and(|id| !self.members.contains_key(&id))).then(|| format!("S{server}"))
        };
        Observation {
            settings: Settings { target_size: TARGET, stabilization: Duration::from_secs(5), relaunch: true },
            view: true,
            primary: self.primary,
            joint: false,
            members: self.members.iter().map(member).collect(),
            down: Vec::new(),
            strays: self.servers.iter().enumerate().filter_map(stray).collect(),
            refused: Vec::new(),
        }
    }

    fn takes(&mut self, step: Step) {
        match step {
            Step::Crash(server) => {
                self.servers[usize::from(server)].1 = false;
                self.mishaps -= 1;
            }
            Step::Wipe(server) => {
                let at = usize::from(server);
                self.old_disks[at] = self.servers[at].0;
                self.servers[at] = (None, false);
                self.mishaps -= 1;
            }
            Step::PutBack(server) => {
                let at = usize::from(server);
                self.servers[at] = (self.old_disks[at].take(), false);
                self.mishaps -= 1;
            }
            Step::Return(server) => self.servers[usize::from(server)].1 = true,
            Step::Elect(id) => self.primary = Some(id),
            Step::Observe(manager) => {
                let change = plan(&self.seen()).change;
                self.decided[manager] = change.map(|(change, _)| (decided(&change), self.membership));
            }
            Step::Send(manager) => {
                if let Some((change, membership)) = self.decided[manager].take() {
                    let had = self.primary.is_some();
                    let before = self.membership;
                    self.carry_out(change, membership);
                    if had && self.membership != before && !self.live(&self.voters()) {
                        self.broken = Some("a change took the majority away");
                    }
                }
            }
        }
        self.settle();
    }

    /// Whether nothing is left to repair, and nothing is missing.
    fn is_settled(&self) -> bool {
        let seen = self.seen();
        let parts = seen.members.iter().map(|member| Part {
            name: &member.name,
            witness: member.witness,
            voter: member.voter,
            ready: member.steady.is_some(),
            disk_low: false,
        });
        let parts: Vec<Part<'_>> = parts.collect();
        let data = parts.iter().filter(|part| part.voter && !part.witness).count();
        plan(&seen).is_idle()
            && missing(TARGET, &parts, &seen.strays, Watch::None).is_empty()
            && (data, parts.len()) == (TARGET, usize::from(SERVERS))
    }

    /// Whether the cluster becomes settled if nothing else fails. It counts as true if the disks of
    /// a majority are lost, because no policy can repair that.
    fn becomes_settled(&self) -> bool {
        let mut world = self.clone();
        (0..SERVERS).for_each(|server| world.takes(Step::Return(server)));
        for _ in 0..CHANGES {
            if world.primary.is_none() || world.is_settled() {
                return true;
            }
            for manager in 0..MANAGERS {
                world.takes(Step::Send(manager));
                world.takes(Step::Observe(manager));
            }
        }
        false
    }

    /// Executes a change that was decided for `membership`, as a primary would.
    fn carry_out(&mut self, change: Decided, membership: u32) {
        if self.primary.is_none() || membership != self.membership {
            return;
        }
        let mut after = self.members.clone();
        match change {
            (0, old, new) => {
                let Some(learner) = after.get_mut(&new) else { return };
                learner.1 = true;
                let (server, _) = after[&old];
                // A witness stays as a learner.
                if server == WITNESS {
                    after.insert(old, (server, false))
                } else {
                    after.remove(&old)
                };
            }
            (1, new, _) => after.get_mut(&new).map_or((), |member| member.1 = true),
            (2, old, _) => after.get_mut(&old).map_or((), |member| member.1 = false),
            (3, old, _) => drop(after.remove(&old)),
            (4, to, _) => {
                self.primary = self.runs(to).then_some(to).or(self.primary);
                return;
            }
            (_, server, _) => {
                let server = u8::try_from(server).unwrap_or_default();
                let (Some(id), true) = self.servers[usize::from(server)] else { return };
                after.insert(id, (server, false));
            }
        }
        let before = self.voters();
        let voters: Vec<NodeId> = after.iter().filter(|(_, (_, voter))| *voter).map(|(id, _)| *id).collect();
        // The primary checks that enough of the future voters answer.
        if !self.live(&voters) {
            return;
        }
        // The primary transfers the leadership before it gives up its own vote.
        if self.primary.is_some_and(|id| !voters.contains(&id)) {
            self.primary =
                voters.iter().copied().find(|id| self.runs(*id) && before.contains(id)).or(self.primary);
            return;
        }
        let changed = voters.iter().filter(|id| !before.contains(id)).count()
            + before.iter().filter(|id| !voters.contains(id)).count();
        self.members = after;
        self.membership += 1;
        let one_each = |server: u8| {
            self.members.values().filter(|(other, voter)| *other == server && *voter).count() <= 1
        };
        self.broken = match () {
            () if voters.len() < majority(TARGET) => Some("fewer voters than the floor"),
            () if changed > 2 => Some("more than one replacement at a time"),
            () if !(0..SERVERS).all(one_each) => Some("a server has two votes"),
            () => self.broken,
        };
    }
}

fn decided(change: &Change) -> Decided {
    match change {
        Change::Replace { old, new } => (0, *old, *new),
        Change::Promote { new } => (1, *new, 0),
        Change::Demote { old } => (2, *old, 0),
        Change::Remove { old } => (3, *old, 0),
        Change::Transfer { to } => (4, *to, 0),
        Change::TakeBack { name } => (5, name[1..].parse().expect("a server's number"), 0),
        Change::Finish => unreachable!("no change is left half done here"),
    }
}

impl Model for Managers {
    type State = World;
    type Action = Step;

    /// Three data servers vote, and a witness is a learner.
    fn init_states(&self) -> Vec<World> {
        let node = |server: u8| NodeId::from(server) + 1;
        vec![World {
            servers: (0..SERVERS).map(|server| (Some(node(server)), true)).collect(),
            members: (0..SERVERS).map(|server| (node(server), (server, server != WITNESS))).collect(),
            old_disks: vec![None; usize::from(SERVERS)],
            membership: 0,
            next_id: node(SERVERS),
            primary: Some(node(1)),
            decided: vec![None; MANAGERS],
            mishaps: self.mishaps,
            broken: None,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        for server in 0..SERVERS {
            let (node, runs) = world.servers[usize::from(server)];
            if !runs {
                steps.push(Step::Return(server));
            }
            if world.mishaps > 0 && runs {
                steps.push(Step::Crash(server));
            }
            if world.mishaps > 0 && node.is_some() {
                steps.push(Step::Wipe(server));
            }
            if world.mishaps > 0 && world.old_disks[usize::from(server)].is_some() {
                steps.push(Step::PutBack(server));
            }
        }
        let voters = world.voters();
        if world.live(&voters) {
            let others = voters.into_iter().filter(|id| world.runs(*id) && Some(*id) != world.primary);
            steps.extend(others.map(Step::Elect));
        }
        for manager in 0..MANAGERS {
            steps.push(Step::Observe(manager));
            if world.decided[manager].is_some() {
                steps.push(Step::Send(manager));
            }
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        world.takes(step);
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no change breaks a rule", |_, world: &World| world.broken.is_none()),
            Property::always(
                "the cluster becomes settled when nothing more goes wrong",
                |_, world: &World| world.becomes_settled(),
            ),
            Property::sometimes("an old disk that was put back votes again", |_, world: &World| {
                let first = NodeId::from(SERVERS);
                // A new id was assigned, but no server has it any more.
                let old = world.servers.iter().all(|(node, _)| node.is_some_and(|id| id <= first));
                old && world.next_id > first + 1 && world.is_settled()
            }),
            Property::sometimes("the witness takes a dead server's place", |_, world: &World| {
                world.members.values().any(|member| *member == (WITNESS, true)) && world.primary.is_some()
            }),
            Property::sometimes("a wiped server votes again", |_, world: &World| {
                world.members.iter().any(|(id, (_, voter))| *voter && *id > NodeId::from(SERVERS))
            }),
            Property::sometimes("down to one data server and the witness", |_, world: &World| {
                let voters: Vec<u8> =
                    world.members.values().filter(|(_, voter)| *voter).map(|(s, _)| *s).collect();
                voters.len() == 2 && voters.contains(&WITNESS) && world.primary.is_some()
            }),
            Property::sometimes("all is well again after the last mishap", |_, world: &World| {
                world.mishaps == 0 && world.servers.iter().all(|(_, runs)| *runs) && world.is_settled()
            }),
        ]
    }
}

#[test]
#[allow(clippy::print_stdout, reason = "the number of states is a result")]
fn two_managers_break_no_rule() {
    let mishaps = std::env::var("QUORATE_MISHAPS").ok().and_then(|text| text.parse().ok()).unwrap_or(2);
    let checker = Managers { mishaps }.checker().threads(2).spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}
