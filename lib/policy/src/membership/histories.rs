//! Random histories of crashes, returns, wipes, partitions and wrong views on a model of a cluster.
//! All changes of the plan must be safe, and the cluster must be fully repaired in the end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::observe::Sample;
use super::{Change, Down, Member, Observation, Observer, Other, Settings, majority, plan};
use crate::NodeId;

const WITNESS: usize = 0;
const SERVERS: usize = 6;
const STABILIZATION: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum Event {
    Crash(usize),
    Return(usize),
    Wipe(usize),
    /// The disk that was taken out last is put back.
    PutBack(usize),
    /// The view wrongly shows the server as dead, or is right again.
    Blind(usize, bool),
    /// A partition cuts the server off from all others, or ends. A primary that is cut off loses
    /// the leadership.
    Cut(usize, bool),
    ViewAway(bool),
    Target(usize),
    ManagerAgain,
    Seconds(u8),
}

/// The state of a server.
#[derive(Debug, Clone, Copy)]
struct Server {
    /// The node id on the server's disk.
    node: Option<NodeId>,
    /// The node id on a disk that was taken out.
    old: Option<NodeId>,
    runs: bool,
    blind: bool,
    cut: bool,
}

struct World {
    servers: [Server; SERVERS],
    /// For each member: its server, and whether it votes.
    members: BTreeMap<NodeId, (usize, bool)>,
    next_id: NodeId,
    primary: Option<NodeId>,
    view_away: bool,
    target: usize,
    observer: Observer,
    now: Instant,
}

impl World {
    /// All data servers vote, and a witness is a learner.
    fn new() -> Self {
        let server = |n: usize| Server {
            node: Some(n as NodeId + 1),
            old: None,
            runs: true,
            blind: false,
            cut: false,
        };
        Self {
            servers: std::array::from_fn(server),
            members: (0..SERVERS).map(|n| (n as NodeId + 1, (n, n != WITNESS))).collect(),
            next_id: SERVERS as NodeId + 1,
            primary: None,
            view_away: false,
            target: SERVERS - 1,
            observer: Observer::default(),
            now: Instant::now(),
        }
    }

    fn happens(&mut self, event: Event) {
        match event {
            Event::Crash(n) => self.servers[n].runs = false,
            Event::Return(n) => self.servers[n].runs = true,
            Event::Wipe(n) => {
                let server = &mut self.servers[n];
                server.old = server.node.take().or(server.old);
                server.runs = false;
            }
            Event::PutBack(n) => {
                let server = &mut self.servers[n];
                server.node = server.old.take().or(server.node);
                server.runs = false;
            }
            Event::Blind(n, blind) => self.servers[n].blind = blind,
            Event::Cut(n, cut) => self.servers[n].cut = cut,
            Event::ViewAway(away) => self.view_away = away,
            Event::Target(target) => self.target = target,
            Event::ManagerAgain => self.observer = Observer::default(),
            Event::Seconds(seconds) => (0..seconds).for_each(|_| self.second()),
        }
    }

    /// Whether the member's server runs with this node id. After a wipe, it has another one.
    fn runs(&self, id: NodeId) -> bool {
        let (server, _) = self.members[&id];
        self.servers[server].runs && self.servers[server].node == Some(id)
    }

    /// The other replica that runs under the name of this node, if there is one.
    fn other(&self, id: NodeId) -> Option<Other> {
        let server = self.servers[self.members[&id].0];
        let node = server.node.filter(|node| *node != id && server.runs && !self.view_away)?;
        Some(Other::Node(node))
    }

    fn reached(&self, id: NodeId) -> bool {
        self.runs(id) && !self.servers[self.members[&id].0].cut
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.members.iter().filter(|(_, (_, voter))| *voter).map(|(id, _)| *id).collect()
    }

    /// Keeps the primary while it reaches a majority. Otherwise, elects a voter that is not cut
    /// off.
    fn elect(&mut self) {
        let voters = self.voters();
        let reached = |world: &Self| voters.iter().filter(|id| world.reached(**id)).count();
        let keeps = self.primary.is_some_and(|id| voters.contains(&id) && self.reached(id));
        if keeps && reached(self) >= majority(voters.len()) {
            return;
        }
        self.primary = None;
        if reached(self) >= majority(voters.len()) {
            self.primary = voters.into_iter().find(|id| self.reached(*id));
        }
    }

    fn second(&mut self) {
        self.now += Duration::from_secs(1);
        self.elect();
        self.join();
        let seen = self.seen();
        if let Some((change, why)) = plan(&seen).change {
            self.carry_out(&change, &format!("{}: {why}", seen.describe(&change)));
        }
    }

    /// Lets wiped servers that run join as learners with new node ids.
    fn join(&mut self) {
        for n in 0..SERVERS {
            let server = &mut self.servers[n];
            if self.primary.is_some() && server.runs && !server.cut && server.node.is_none() {
                server.node = Some(self.next_id);
                assert!(self.members.insert(self.next_id, (n, false)).is_none(), "an id was used twice");
                self.next_id += 1;
            }
        }
    }

    fn seen(&mut self) -> Observation {
        let samples = self.members.iter().map(|(&id, &(server, _))| {
            let state = self.servers[server];
            let view_dead = !self.view_away && (!state.runs || state.blind || self.other(id).is_some());
            let reached = self.reached(id);
            (id, Sample { view_dead, silent: !reached, steady: reached })
        });
        let samples: BTreeMap<NodeId, Sample> = samples.collect();
        let durations = self.observer.record(&samples, self.now).clone();
        let members = self.members.iter().map(|(&id, &(server, voter))| Member {
            id,
            name: format!("S{server}"),
            witness: server == WITNESS,
            voter,
            view_dead: durations[&id].view_dead,
            other: self.other(id),
            silent: durations[&id].silent,
            steady: durations[&id].steady,
            fenced: false,
            overdue: false,
        });
        let stray = |server: &&Server| {
            server.runs && !server.cut && server.node.is_some_and(|id| !self.members.contains_key(&id))
        };
        let strays = self.servers.iter().enumerate().filter(|(_, server)| stray(server));
        let strays = strays.map(|(n, _)| format!("S{n}")).collect();
        Observation {
            settings: Settings { target_size: self.target, stabilization: STABILIZATION, relaunch: true },
            view: !self.view_away,
            primary: self.primary,
            joint: false,
            members: members.collect(),
            down: Vec::<Down>::new(),
            strays,
            refused: Vec::new(),
        }
    }

    /// Executes a change, and checks that it is safe by the real state of the servers, not by what
    /// the policy knows: the majorities before and after the change must be live.
    fn carry_out(&mut self, change: &Change, what: &str) {
        let before = self.voters();
        let live = |world: &Self, voters: &BTreeSet<NodeId>| {
            voters.iter().filter(|id| world.members.contains_key(id) && world.reached(**id)).count()
        };
        assert!(live(self, &before) >= majority(before.len()), "there is no primary: {what}");
        match change {
            Change::Finish => unreachable!("no change is left half done here"),
            Change::TakeBack { name } => {
                let n: usize = name[1..].parse().expect("a server's number");
                let id = self.servers[n].node.expect("it has a disk");
                self.members.insert(id, (n, false));
            }
            Change::Replace { old, new } => {
                self.members.get_mut(new).expect("a learner").1 = true;
                self.members.remove(old);
            }
            Change::Promote { new } => self.members.get_mut(new).expect("a learner").1 = true,
            Change::Demote { old } => self.members.get_mut(old).expect("a voter").1 = false,
            Change::Remove { old } => drop(self.members.remove(old)),
            Change::Transfer { to } => self.primary = Some(*to),
        }
        let after = self.voters();
        assert!(live(self, &after) >= majority(after.len()), "{what}: {before:?} -> {after:?}");
        assert!(after.len() >= majority(self.target).min(before.len()), "{what}: below the floor");
        assert!(after.symmetric_difference(&before).count() <= 2, "{what}: more than one at a time");
        assert!(self.primary.is_some_and(|id| after.contains(&id)), "{what}: the primary has no vote");
    }

    /// Ends all failures, and lets two minutes pass.
    fn recover(&mut self) {
        for server in &mut self.servers {
            (server.runs, server.blind, server.cut) = (true, false, false);
        }
        self.view_away = false;
        (0..120).for_each(|_| self.second());
    }
}

fn event() -> impl Strategy<Value = Event> {
    let server = 0..SERVERS;
    prop_oneof![
        4 => server.clone().prop_map(Event::Crash),
        4 => server.clone().prop_map(Event::Return),
        2 => server.clone().prop_map(Event::Wipe),
        2 => server.clone().prop_map(Event::PutBack),
        2 => (server.clone(), any::<bool>()).prop_map(|(n, is)| Event::Blind(n, is)),
        2 => (server, any::<bool>()).prop_map(|(n, is)| Event::Cut(n, is)),
        1 => any::<bool>().prop_map(Event::ViewAway),
        1 => (1..SERVERS).prop_map(Event::Target),
        1 => Just(Event::ManagerAgain),
        8 => (1..20_u8).prop_map(Event::Seconds),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn all_changes_are_safe_and_the_cluster_is_repaired_in_the_end(
        events in proptest::collection::vec(event(), 1..80)
    ) {
        let mut world = World::new();
        events.into_iter().for_each(|event| world.happens(event));
        world.recover();
        // Without a primary, the disks of a majority were lost at once. No policy can repair that.
        if world.primary.is_some() {
            let voters: Vec<usize> = world.voters().iter().map(|id| world.members[id].0).collect();
            prop_assert_eq!(voters.len(), world.target + usize::from(world.target == 2), "{:?}", &world.members);
            prop_assert_eq!(voters.contains(&WITNESS), world.target == 2, "{:?}", &world.members);
            prop_assert_eq!(world.members.len(), SERVERS, "nothing is left over: {:?}", &world.members);
            prop_assert_eq!(plan(&world.seen()).change, None);
        }
    }

    #[test]
    fn without_spares_and_witness_every_majority_of_the_machines_has_a_primary(
        machines in 3..SERVERS,
        events in proptest::collection::vec(event(), 1..80)
    ) {
        let mut world = World::new();
        world.target = machines;
        world.members.retain(|_, (n, _)| (1..=machines).contains(n));
        let mut intact: BTreeSet<usize> = (1..=machines).collect();
        for event in events.into_iter().filter(|event| !matches!(event, Event::Target(_))) {
            for unused in (machines + 1..SERVERS).chain([WITNESS]) {
                world.happens(Event::Crash(unused));
            }
            if let Event::Wipe(n) = event {
                intact.remove(&n);
            }
            world.happens(event);
            world.elect();
            let healthy = intact.iter().filter(|n| world.servers[**n].runs && !world.servers[**n].cut);
            prop_assert!(world.primary.is_some() || healthy.count() < majority(machines), "{:?}", &world.members);
        }
    }
}

/// If each server fails after the previous repair has finished, the cluster survives with one data
/// server and the witness.
#[test]
fn down_to_the_last_data_server_and_back() {
    let mut world = World::new();
    // With a target size of 3, two of the five data servers are spares.
    world.happens(Event::Target(3));
    world.happens(Event::Seconds(30));
    for spare in [4, 5] {
        world.happens(Event::Crash(spare));
        world.happens(Event::Seconds(30));
    }
    for lost in [3, 2] {
        world.happens(Event::Crash(lost));
        world.happens(Event::Seconds(30));
        assert!(world.primary.is_some());
        assert_eq!(plan(&world.seen()).change, None, "settled");
    }
    let voters: Vec<usize> = world.voters().iter().map(|id| world.members[id].0).collect();
    assert_eq!(voters, [WITNESS, 1]);
    for back in [2, 3] {
        world.happens(Event::Return(back));
        world.happens(Event::Seconds(30));
    }
    let voters: BTreeSet<usize> = world.voters().iter().map(|id| world.members[id].0).collect();
    assert_eq!(voters, BTreeSet::from([1, 2, 3]));
    assert_eq!(world.next_id, SERVERS as NodeId + 1, "all servers kept their node ids");
}
