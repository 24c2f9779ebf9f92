//! The liveness check: a majority with working disks and links commits, whatever the others do.
//!
//! Healing everything would hide a cluster that is stuck until one particular machine comes back.
//! So only a smallest majority is healed, and the faults of the others remain. Without spares and
//! witness, that is any majority of the machines, not only one of the current voters.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::time::{sleep, timeout};

use crate::clients::Clients;
use crate::cluster::{Cluster, Machine};
use crate::world::{Broken, Host, Process, Rng};
use crate::{agent, faults};

/// Far more than the timeouts of TCP, a restart and several elections need together.
const BOUND: Duration = Duration::from_secs(30);
/// How often the check looks whether the healed machines are still a majority.
const LOOK: Duration = Duration::from_millis(100);

pub(crate) async fn check(cluster: &'static Cluster, clients: &Clients, rng: &mut Rng) -> Result<(), Broken> {
    let mut faulty = cluster.machines.clone();
    faulty.shuffle(rng);
    // The faults of the primary are the hardest to live with, so it is often the last to be healed.
    let primary = cluster.primary().filter(|_| rng.random_ratio(2, 3)).map(|primary| primary.host);
    // A machine that has lost its vote helps least, so it is the first.
    faulty.sort_by_key(|machine| (cluster.has_lost_vote(machine), Some(machine.host) != primary));
    // Time for the detectors and the manager to act, and for a fault to age without requests.
    let rest =
        Duration::from_millis(if rng.random_ratio(2, 5) { rng.random_range(2_000..10_000) } else { 0 });
    let mut healed = Vec::new();
    loop {
        while !cluster.must_commit(&healed) && !faulty.is_empty() {
            healed.extend(faulty.pop());
        }
        let names = names(&healed);
        faults::tell(None, format_args!("the faults of {names} are healed"));
        heal(cluster, &healed);
        let commits = async {
            pause_clients(cluster, rest).await;
            clients.commit().await;
        };
        let membership_changes = async {
            while faulty.is_empty() || cluster.must_commit(&healed) {
                sleep(LOOK).await;
            }
        };
        tokio::select! {
            biased;
            () = membership_changes => {}
            never = agent::keep_up(cluster, &healed) => match never {},
            outcome = timeout(rest + BOUND, commits) => {
                let detail = format!("{names} are healthy, but committed nothing in {BOUND:?}");
                return outcome.map_err(|_| Broken::new("liveness", detail));
            }
        }
    }
}

/// Ends the faults of `machines`, and of the links among them. Clients reach all machines again: in
/// passive mode they need the primary, and the servers cannot know that clients are cut off from it.
pub(crate) fn heal(cluster: &'static Cluster, machines: &[&'static Machine]) {
    for machine in machines {
        machine.heal_disk();
        machine.host.processes().into_iter().for_each(Process::resume);
        faults::power_on(cluster, machine);
    }
    let healed: Vec<Host> = machines.iter().map(|machine| machine.host).collect();
    faults::heal_links(healed.clone(), healed);
    faults::heal_links(client_hosts(cluster), Host::all());
}

/// If the future is dropped, the clients stay paused until the end of the next call.
async fn pause_clients(cluster: &Cluster, time: Duration) {
    let clients = || client_hosts(cluster).into_iter().flat_map(Host::processes);
    clients().for_each(Process::pause);
    sleep(time).await;
    clients().for_each(Process::resume);
}

fn client_hosts(cluster: &Cluster) -> Vec<Host> {
    let is_client = |host: &Host| *host != Host::current() && cluster.machine(host.name()).is_none();
    Host::all().into_iter().filter(is_client).collect()
}

fn names(machines: &[&Machine]) -> String {
    let mut names: Vec<&str> = machines.iter().map(|machine| machine.name()).collect();
    names.sort_unstable();
    names.join(", ")
}
