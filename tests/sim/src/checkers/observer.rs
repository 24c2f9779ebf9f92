//! Looks into the running servers, and reports their elections, outages and hashes to the checkers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use quorate_client::Copies;
use quorate_cluster::node::Node;
use rand::RngExt as _;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::copies::Disks;
use super::hashes::Hashes;
use super::primaries::Primaries;
use super::uptime::{LOOK, Uptime};
use crate::cluster::Cluster;
use crate::world::{self, Broken, Process, lock};

pub(crate) struct Observer {
    cluster: &'static Cluster,
    /// The hash is compared at revisions that are a multiple of this. To compute it, a server writes
    /// its cached sessions to their rows. At every revision, that would hide the bugs of this cache.
    stride: u64,
    checkers: Mutex<Checkers>,
    elections: Notify,
}

#[derive(Default)]
struct Checkers {
    disks: Disks,
    hashes: Hashes,
    primaries: Primaries,
    uptime: Uptime,
}

impl Observer {
    /// Observes each server that starts from now on.
    pub(crate) fn start(cluster: &'static Cluster) -> Arc<Self> {
        let stride = 1 << world::rng("observer").random_range(0..7);
        let uptime = Uptime::new(cluster.config.timing.election.1, cluster.config.drift);
        let checkers = Mutex::new(Checkers { uptime, ..Checkers::default() });
        let observer = Arc::new(Self { cluster, stride, checkers, elections: Notify::new() });
        let shared = Arc::clone(&observer);
        cluster.on_start(move |machine, node| {
            lock(&shared.checkers).disks.nodes.push(node.clone());
            tokio::spawn(Arc::clone(&shared).follow_terms(machine.name(), node.clone()));
            tokio::spawn(Arc::clone(&shared).follow_state(machine.name(), node.clone()));
            if cluster.config.coordinates {
                tokio::spawn(Arc::clone(&shared).follow_service(node.clone()));
            }
        });
        observer
    }

    /// Waits until a server wins an election.
    pub(crate) async fn election(&self) {
        self.elections.notified().await;
    }

    /// Compares the hashes of the primary's members now. Returns whether all are at one revision.
    pub(crate) fn compare_members(&self) -> bool {
        let Some(primary) = self.cluster.primary().and_then(|machine| machine.node()) else { return false };
        let revision_of = |name: &String| {
            let machine = self.cluster.machine(name)?;
            machine.inspect(|node| self.note_hash(machine.name(), node))?
        };
        let revisions: Option<BTreeSet<u64>> = primary.member_names().iter().map(revision_of).collect();
        revisions.is_some_and(|revisions| revisions.len() == 1)
    }

    /// Call this before a write. It returns the check for the reply's revision and copies.
    pub(crate) fn expect_copies(&self) -> impl FnOnce(u64, Option<Copies>) {
        let nodes = || self.cluster.machines.iter().filter_map(|machine| machine.node());
        let (called, running) = (world::now(), Vec::from_iter(nodes()));
        running.iter().for_each(|node| lock(&self.checkers).disks.note(node));
        move |revision, copies| {
            let Some(copies) = copies else { return };
            // A primary may have begun a change, replied, and ended before any other server saw the change.
            running.iter().for_each(|node| lock(&self.checkers).disks.note_voters(node, called));
            nodes().for_each(|node| lock(&self.checkers).disks.note(&node));
            self.report(|checkers| checkers.disks.check(called, revision, copies));
        }
    }

    /// How far the uptime may have advanced until now.
    pub(crate) fn uptime(&self) -> Uptime {
        lock(&self.checkers).uptime.clone()
    }

    /// This runs in the server's process, so a server that is paused reports nothing.
    async fn follow_service(self: Arc<Self>, node: Node) {
        loop {
            node.elected_after(0).await;
            if node.is_primary() {
                lock(&self.checkers).uptime.note_primary(world::now());
            }
            sleep(LOOK).await;
        }
    }

    async fn follow_terms(self: Arc<Self>, server: &'static str, node: Node) {
        let mut term = 0;
        loop {
            term = node.elected_after(term).await;
            self.report(|checkers| checkers.primaries.note(server, node.node_id(), term));
            self.elections.notify_waiters();
        }
    }

    async fn follow_state(self: Arc<Self>, server: &'static str, node: Node) {
        let mut applied = node.state().applied();
        while applied.changed().await.is_ok() {
            lock(&self.checkers).disks.note(&node);
            if applied.borrow_and_update().revision.is_multiple_of(self.stride) {
                self.note_hash(server, &node);
            }
        }
    }

    /// Returns the revision of the hash; `None` if the server has failed.
    fn note_hash(&self, server: &'static str, node: &Node) -> Option<u64> {
        let standing = node.state().summary().ok()?;
        self.report(|checkers| checkers.hashes.note(server, standing.revision, standing.hash));
        Some(standing.revision)
    }

    fn report(&self, note: impl FnOnce(&mut Checkers) -> Result<(), Broken>) {
        // A process that dies runs on until the end of its step. What it does then has not happened.
        if Process::current().is_alive()
            && let Err(broken) = note(&mut lock(&self.checkers))
        {
            world::fail(broken);
        }
    }
}
