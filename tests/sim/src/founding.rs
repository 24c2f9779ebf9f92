//! The seeds that end in 9: empty servers found a cluster together, as `quorate node --peers` does.
//!
//! A run has several rounds. Each begins with empty disks, and faults strike while the servers found. It
//! ends by wiping one disk after the other while the servers run, so that data can move to a disk that
//! was empty a moment ago. The rules:
//!
//! - The disks never hold replicas of two clusters.
//! - A write is acknowledged only after a majority has had replicas, and no later reply lacks it.
//! - If only a minority has lost its disks, the cluster commits once the faults have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use quorate_client::{Client, SessionMode};
use quorate_cluster::sometimes::INITIAL_MEMBER;
use quorate_storage::simulated::Fault;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Machine};
use crate::config::Config;
use crate::world::{self, Broken, Host, Process, Rng, lock, net, pick};
use crate::{faults, http, liveness};

const ROUNDS: usize = 3;
/// Far more than the timeouts of TCP, a restart and several elections need together.
const BOUND: Duration = Duration::from_secs(40);
/// The time limit for a write, and the pause after it.
const WRITE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_millis(50));

struct Search {
    cluster: &'static Cluster,
    truth: Mutex<Truth>,
}

/// What has happened, by cluster id.
#[derive(Default)]
struct Truth {
    /// The cluster of the replica on each machine's disk.
    disks: BTreeMap<&'static str, String>,
    /// The machines that have ever had a replica.
    holders: BTreeMap<String, BTreeSet<&'static str>>,
    /// The last value of the counter that was acknowledged.
    values: BTreeMap<String, i64>,
    writes: u64,
}

/// Runs the rounds. The faults with the numbers in `without` are left out.
pub(crate) async fn run(without: &BTreeSet<usize>) -> Result<(), Broken> {
    let rng = &mut world::rng("founding");
    let (servers, latency) = (pick(rng, &[2, 3, 3, 3, 3, 4, 5]), pick(rng, &[1, 2, 10]));
    let config =
        Config { servers, latency, sync_time: 0..=pick(rng, &[1, 10]), founds: true, ..Config::quiet() };
    faults::tell(None, format_args!("{servers} peers found a cluster"));
    net::set_latency(latency);
    let cluster = Cluster::new(config);
    let search: &Search = Box::leak(Box::new(Search { cluster, truth: Mutex::default() }));
    cluster.on_start(|machine, node| search.note_replica(machine, node.cluster_id()));
    Host::new("writer").spawn("client", search.write());
    let mut numbers = 1..;
    for _ in 0..ROUNDS {
        cluster.machines.iter().for_each(|machine| search.wipe(machine));
        search.give_wrong_list(rng);
        cluster.machines.iter().for_each(|machine| faults::power_on(cluster, machine));
        let mut expendable = (servers - 1) / 2;
        for number in numbers.by_ref().take(rng.random_range(0..8)) {
            let rng = &mut world::rng(&format!("founding fault {number}"));
            if !without.contains(&number) {
                search.strike(number, rng, &mut expendable).await;
            }
        }
        search.heal_and_commit().await?;
        search.lose_all_disks(rng).await;
    }
    Ok(())
}

impl Search {
    fn note_replica(&self, machine: &'static Machine, id: &str) {
        let mut truth = lock(&self.truth);
        if let Some((name, other)) = truth.disks.iter().find(|(_, other)| *other != id) {
            let detail =
                format!("{} has a replica of cluster {id}, and {name} one of {other}", machine.name());
            world::fail(Broken::new("one founding", detail));
        }
        truth.disks.insert(machine.name(), id.to_owned());
        truth.holders.entry(id.to_owned()).or_default().insert(machine.name());
    }

    /// Adds to a counter for ever. A client keeps to one cluster, so each failure gets a new client.
    async fn write(&self) {
        loop {
            let builder = Client::builder().servers(self.cluster.urls()).session(SessionMode::Off);
            let client = http::client(builder.timeout(WRITE.0));
            while let Ok(reply) = client.counter("writes").add(1).await {
                self.note_write(client.cluster_id().expect("a reply names its cluster"), reply.value);
                sleep(WRITE.1).await;
            }
            sleep(WRITE.1).await;
        }
    }

    fn note_write(&self, id: &str, value: i64) {
        let mut truth = lock(&self.truth);
        let holders = truth.holders.get(id).map_or(0, BTreeSet::len);
        if 2 * holders <= self.cluster.machines.len() {
            world::fail(Broken::new(
                "a majority votes",
                format!("{holders} servers have acknowledged a write"),
            ));
        }
        if let Some(before) = truth.values.insert(id.to_owned(), value).filter(|before| *before >= value) {
            world::fail(Broken::new(
                "no lost write",
                format!("an add gave {value}, after one gave {before}"),
            ));
        }
        truth.writes += 1;
    }

    /// Leaves the machine off.
    fn wipe(&self, machine: &'static Machine) {
        machine.cut_power();
        machine.lose_disk().wipe();
        lock(&self.truth).disks.remove(machine.name());
    }

    /// In some rounds, one server lacks a peer in its list, or has one that does not exist.
    fn give_wrong_list(&self, rng: &mut Rng) {
        let (machine, mut peers) = (pick(rng, &self.cluster.machines), self.cluster.peers());
        match rng.random_range(0..6) {
            // With only itself in its list, a server rightly founds a cluster alone.
            0 if peers.len() > 2 => drop(peers.remove(rng.random_range(0..peers.len()))),
            1 => peers.push("writer:9000".to_owned()),
            _ => return,
        }
        faults::tell(None, format_args!("{} has the peers {peers:?}", machine.name()));
        machine.set_peers(Some(peers));
    }

    /// Causes one fault, often just when a server has created its replica.
    async fn strike(&self, number: usize, rng: &mut Rng, expendable: &mut usize) {
        let (cluster, mut victim) = (self.cluster, pick(rng, &self.cluster.machines));
        if rng.random() {
            sleep(Duration::from_millis(rng.random_range(0..700))).await;
        } else if let Ok(member) =
            timeout(Duration::from_secs(2), world::next_mark(INITIAL_MEMBER.name)).await
            && rng.random()
        {
            victim = cluster.machine(member.host().name()).expect("a machine");
        }
        let tell = |what: &str| faults::tell(Some(number), format_args!("{}: {what}", victim.name()));
        match rng.random_range(0..8) {
            0..2 if *expendable > 0 => {
                tell("power cut, and an empty disk");
                *expendable -= 1;
                self.wipe(victim);
            }
            0..3 => {
                tell("power cut");
                victim.cut_power();
            }
            3 => {
                tell("kill -9");
                victim.server().into_iter().for_each(Process::kill);
            }
            4 => {
                let (after, fault) =
                    (rng.random_range(0..40), pick(rng, &[Fault::Kill, Fault::PowerCut, Fault::WriteError]));
                tell(&format!("{fault:?} at disk operation {after}"));
                victim.disk.inject(after, fault);
            }
            _ => {
                tell("late packets");
                self.delay_some_links(victim, rng);
            }
        }
        faults::power_on(cluster, victim);
    }

    fn delay_some_links(&self, machine: &Machine, rng: &mut Rng) {
        for other in &self.cluster.machines {
            for (from, to) in [(machine.host, other.host), (other.host, machine.host)] {
                let held_until =
                    world::now() + Duration::from_millis(pick(rng, &[0, 0, 100, 400, 1_500, 5_000]));
                net::change_link(from, to, |link| link.held_until = held_until);
            }
        }
    }

    async fn heal_and_commit(&self) -> Result<(), Broken> {
        let cluster = self.cluster;
        faults::tell(None, "all faults and lists are healed");
        for machine in cluster.machines.iter().filter(|machine| machine.peers(cluster) != cluster.peers()) {
            machine.set_peers(None);
            machine.server().into_iter().for_each(Process::kill);
        }
        liveness::heal(cluster, &cluster.machines);
        let before = lock(&self.truth).writes;
        let is_whole = || {
            let truth = lock(&self.truth);
            truth.writes > before && truth.disks.len() == cluster.machines.len()
        };
        let waiting = async {
            while !is_whole() {
                sleep(WRITE.1).await;
            }
        };
        let stuck =
            |_| Broken::new("liveness", format!("no write, or not a replica on each disk, after {BOUND:?}"));
        timeout(BOUND, waiting).await.map_err(stuck)
    }

    /// Wipes the disks in turn. The cluster may survive that, wait for ever, or be founded anew.
    async fn lose_all_disks(&self, rng: &mut Rng) {
        let mut machines = self.cluster.machines.clone();
        machines.shuffle(rng);
        for machine in machines {
            faults::tell(None, format_args!("{} loses its disk", machine.name()));
            self.wipe(machine);
            faults::power_on(self.cluster, machine);
            if rng.random() {
                self.delay_some_links(pick(rng, &self.cluster.machines), rng);
            }
            sleep(Duration::from_millis(pick(rng, &[0, 20, 200, 1_200, 2_500]))).await;
        }
        sleep(Duration::from_secs(2)).await;
        liveness::heal(self.cluster, &self.cluster.machines);
    }
}
