//! The machines of the simulated cluster, and the truth about them that no server knows.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_cluster::node::{Backups, Node};
use quorate_storage::raft_types::NodeId;
use quorate_storage::simulated::{DiskCopy, Fault, Part, SimDisk};
use rand::RngExt as _;

use crate::config::Config;
use crate::world::{self, Host, Process, Rng, lock, trace};

pub(crate) const PEER_PORT: u16 = 9000;
pub(crate) const HTTP_PORT: u16 = 8000;
pub(crate) const REDIS_PORT: u16 = 6379;
/// The data directory on each machine.
pub(crate) const DATA: &str = "/data";

type Observer = Box<dyn Fn(&'static Machine, &Node) + Send + Sync>;

pub(crate) struct Cluster {
    pub(crate) config: Config,
    /// The first one founds the cluster. The spares come last.
    pub(crate) machines: Vec<&'static Machine>,
    /// The replicas whose votes the manager must not take away: see [`Self::must_commit`].
    protected: Mutex<BTreeSet<NodeId>>,
    /// The times in which a server's clock stood still.
    pub(crate) standstills: Mutex<Vec<Range<Duration>>>,
}

impl Cluster {
    /// Creates the machines. Nothing runs on them yet.
    pub(crate) fn new(config: Config) -> &'static Self {
        let rng = &mut world::rng("machines");
        let machines = (1..=config.servers + config.spares).map(|n| Machine::new(n, &config, rng)).collect();
        let (protected, standstills) = Default::default();
        Box::leak(Box::new(Self { config, machines, protected, standstills }))
    }

    pub(crate) fn machine(&self, name: &str) -> Option<&'static Machine> {
        self.machines.iter().copied().find(|machine| machine.name() == name)
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.url()).collect()
    }

    pub(crate) fn peers(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.peer()).collect()
    }

    /// The machine whose server leads in the highest term.
    pub(crate) fn primary(&self) -> Option<&'static Machine> {
        let term = |node: &Node| node.status().ok().filter(|_| node.is_primary()).map(|status| status.term);
        let leaders = self.machines.iter().filter_map(|machine| Some((machine.inspect(term)??, *machine)));
        leaders.max_by_key(|(term, _)| *term).map(|(_, machine)| machine)
    }

    /// Lets each server process call `observer` when its node has started.
    pub(crate) fn on_start(
        &self,
        observer: impl Fn(&'static Machine, &Node) + Clone + Send + Sync + 'static,
    ) {
        for machine in &self.machines {
            lock(&machine.state).observers.push(Box::new(observer.clone()));
        }
    }

    /// From now on, expects each present replica to keep its vote.
    pub(crate) fn protect_votes(&self) {
        *lock(&self.protected) =
            self.machines.iter().filter_map(|machine| Some(machine.replica()?.node_id())).collect();
    }

    /// Ends that expectation, because the operator asks for other voters.
    pub(crate) fn release_votes(&self) {
        lock(&self.protected).clear();
    }

    /// Whether the replica `id` of the server `name` is protected, and has never had a reason to lose its vote.
    pub(crate) fn must_keep_vote(&self, name: &str, id: NodeId) -> bool {
        lock(&self.protected).contains(&id)
            && self.machine(name).is_some_and(|machine| !lock(&machine.state).ever_lost_disk)
    }

    /// Whether `machine` has a protected replica that some server no longer counts as a voter.
    pub(crate) fn has_lost_vote(&self, machine: &Machine) -> bool {
        let id = machine.replica().map(|node| node.node_id()).filter(|id| lock(&self.protected).contains(id));
        let mut sets =
            self.machines.iter().filter_map(|other| other.replica()).flat_map(|node| node.voter_sets());
        id.is_some_and(|id| sets.any(|voters| !voters.contains(&id)))
    }

    /// Whether the cluster must commit if only `machines` are healthy. A majority of all machines
    /// suffices if they still have protected replicas, whatever the manager has done to the membership.
    pub(crate) fn must_commit(&self, machines: &[&Machine]) -> bool {
        let replicas = machines.iter().filter_map(|machine| machine.replica());
        let protected = replicas.filter(|node| lock(&self.protected).contains(&node.node_id())).count();
        2 * protected > self.machines.len() || self.is_quorum(machines)
    }

    /// Whether the replicas on `machines` can commit without the others, in every membership that
    /// some replica may still follow.
    pub(crate) fn is_quorum(&self, machines: &[&Machine]) -> bool {
        self.is_quorum_also_in(machines, Vec::new())
    }

    /// Like [`Self::is_quorum`], also after the changes that a primary has begun. Its check of the new
    /// voters cannot see a failure that follows their answers.
    pub(crate) fn stays_quorum(&self, machines: &[&Machine]) -> bool {
        let planned = self.machines.iter().filter_map(|machine| machine.inspect(Node::planned_voters));
        self.is_quorum_also_in(machines, planned.flatten().collect())
    }

    fn is_quorum_also_in(&self, machines: &[&Machine], planned: Vec<BTreeSet<NodeId>>) -> bool {
        let replicas: Vec<Node> = machines.iter().filter_map(|machine| machine.replica()).collect();
        let suffice = |voters: BTreeSet<NodeId>| {
            let mut present = replicas.iter().filter(|node| voters.contains(&node.node_id()));
            2 * present.clone().count() > voters.len() && present.any(|node| !node.is_witness())
        };
        let all = self.machines.iter().filter_map(|machine| machine.replica());
        !replicas.is_empty() && all.flat_map(|node| node.voter_sets()).chain(planned).all(suffice)
    }
}

pub(crate) struct Machine {
    pub(crate) host: Host,
    pub(crate) disk: SimDisk,
    pub(crate) witness: bool,
    pub(crate) spare: bool,
    sync_time: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last server process.
    server: Option<Process>,
    /// The last node that has started, and its process.
    node: Option<(Process, Node)>,
    lost_disk: bool,
    ever_lost_disk: bool,
    /// The last node whose disk was replaced with an older copy.
    reverted: Option<NodeId>,
    observers: Vec<Observer>,
    /// A list of peers that differs from the cluster's.
    peers: Option<Vec<String>>,
    provision: Provision,
}

/// Where the data of a machine's server comes from.
#[derive(Clone, Default)]
pub(crate) enum Provision {
    /// From its peers.
    #[default]
    Peers,
    /// Its disk is a copy of that of the server `name`. `members` are the other members on that disk, if
    /// the server has `--peers`, and not only `--join`.
    Copy { name: &'static str, members: Option<BTreeSet<String>> },
    /// From these backups, if all peers are empty.
    Restore(Arc<dyn Backups>),
}

impl Machine {
    fn new(number: usize, config: &Config, rng: &mut Rng) -> &'static Self {
        let machine: &Self = Box::leak(Box::new(Self {
            host: Host::new(&format!("S{number}")),
            disk: SimDisk::new(rng.random()),
            witness: config.witness && number == config.servers,
            spare: number > config.servers,
            sync_time: Duration::from_millis(rng.random_range(config.sync_time.clone())),
            state: Mutex::default(),
        }));
        machine.heal_disk();
        machine.disk.on_crash(move |fault| {
            trace!("{} crashes in an operation of its disk: {fault:?}", machine.name());
            match fault {
                Fault::Kill => machine.server().into_iter().for_each(Process::kill),
                _ => machine.host.power_off(),
            }
        });
        machine
    }

    pub(crate) fn name(&self) -> &'static str {
        self.host.name()
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}:{HTTP_PORT}", self.name())
    }

    pub(crate) fn peer(&self) -> String {
        format!("{}:{PEER_PORT}", self.name())
    }

    /// The peers with which its server starts.
    pub(crate) fn peers(&self, cluster: &Cluster) -> Vec<String> {
        lock(&self.state).peers.clone().unwrap_or_else(|| cluster.peers())
    }

    /// Gives its server another list of peers from the next start; `None` restores the right one.
    pub(crate) fn set_peers(&self, peers: Option<Vec<String>>) {
        lock(&self.state).peers = peers;
    }

    pub(crate) fn provision(&self) -> Provision {
        lock(&self.state).provision.clone()
    }

    pub(crate) fn set_provision(&self, provision: Provision) {
        lock(&self.state).provision = provision;
    }

    /// Starts the process of the server.
    pub(crate) fn spawn_server(&'static self, main: impl Future<Output = ()> + 'static) -> Process {
        let server = self.host.spawn("server", main);
        if server.is_alive() {
            assert_eq!(self.server(), None, "{} starts a second server", self.name());
            lock(&self.state).server = Some(server);
            server.on_exit(|| self.disk.kill());
        }
        server
    }

    /// The server's process calls this when its node has started.
    pub(crate) fn started(&'static self, node: Node) {
        if !Process::current().is_alive() {
            return;
        }
        let observers = std::mem::take(&mut lock(&self.state).observers);
        observers.iter().for_each(|observer| observer(self, &node));
        let mut state = lock(&self.state);
        (state.observers, state.lost_disk) = (observers, state.reverted == Some(node.node_id()));
        // The destructors of a killed process must not run.
        std::mem::forget(state.node.replace((Process::current(), node)));
    }

    /// The server's process, also if it is paused or still starts.
    pub(crate) fn server(&self) -> Option<Process> {
        lock(&self.state).server.filter(|server| server.is_alive())
    }

    /// The running node, also if it is paused.
    pub(crate) fn node(&self) -> Option<Node> {
        self.inspect(Node::clone)
    }

    /// Looks at the running node, with the clocks of its own process.
    pub(crate) fn inspect<R>(&self, look: impl FnOnce(&Node) -> R) -> Option<R> {
        let (process, node) = lock(&self.state).node.clone().filter(|(process, _)| process.is_alive())?;
        Some(process.enter(|| look(&node)))
    }

    /// The last node that ran on the data that is now on the disk.
    fn replica(&self) -> Option<Node> {
        let state = lock(&self.state);
        state.node.as_ref().filter(|_| !state.lost_disk).map(|(_, node)| node.clone())
    }

    pub(crate) fn cut_power(&self) {
        self.host.power_off();
        self.disk.power_cut();
    }

    /// Kills the server, and returns the disk, so that the caller can wipe or damage it.
    pub(crate) fn lose_disk(&self) -> &SimDisk {
        self.server().into_iter().for_each(Process::kill);
        let mut state = lock(&self.state);
        (state.lost_disk, state.ever_lost_disk) = (true, true);
        &self.disk
    }

    /// Kills the server, and replaces the disk of `node` with an older copy. The node starts on it,
    /// but a primary can fence it at any later time. So the disk counts as lost until it rejoins.
    pub(crate) fn revert_disk(&self, copy: DiskCopy, node: NodeId) {
        self.lose_disk().restore(copy);
        lock(&self.state).reverted = Some(node);
    }

    /// Whether the disk was wiped, damaged or reverted, and no sound node has started on it since.
    pub(crate) fn has_lost_disk(&self) -> bool {
        lock(&self.state).lost_disk
    }

    /// Ends all faults of the disk, except for the loss of its data.
    pub(crate) fn heal_disk(&self) {
        self.disk.heal();
        self.disk.set_sync_time(Part::Log, self.sync_time);
        self.disk.set_sync_time(Part::Tables, 4 * self.sync_time);
    }
}
