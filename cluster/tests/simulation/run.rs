//! One run of the simulation: three servers, a client, a crash and a partition.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use quorate_storage::runtime;
use turmoil::{Builder, Sim};

use crate::client;
use crate::server::Server;

pub(crate) const SERVERS: [&str; 3] = ["S1", "S2", "S3"];
pub(crate) const WRITES: u64 = 100;
/// The prefix of each line of the trace.
pub(crate) const LINE: &str = "at ";
/// Faults, each with the number of acknowledged writes that triggers it.
const FAULTS: [(u64, Fault); 4] =
    [(30, Fault::Crash), (45, Fault::Restart), (60, Fault::Partition), (80, Fault::Repair)];
/// The size of the simulation's stack. Its unoptimised futures overflow the normal stack of a test
/// thread.
const STACK: usize = 64 << 20;

/// What the servers and the client report to the run: the primary, and the number of acknowledged
/// writes.
#[derive(Clone, Default)]
pub(crate) struct Seen {
    primary: Arc<Mutex<Option<String>>>,
    acknowledged: Arc<AtomicU64>,
}

impl Seen {
    /// Prints a line of the trace.
    pub(crate) fn note(&self, text: &str) {
        let time = turmoil::sim_elapsed().expect("within the simulation");
        println!("{LINE}{time:?}: {text}");
    }

    pub(crate) fn leads(&self, name: &str) {
        *self.primary.lock().unwrap() = Some(name.to_owned());
    }

    pub(crate) fn acknowledge(&self, write: u64) {
        self.acknowledged.store(write, Ordering::Relaxed);
    }

    pub(crate) fn primary(&self) -> String {
        self.primary.lock().unwrap().clone().expect("a server leads by now")
    }
}

/// A fault. Crashes and partitions affect the current primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The server loses its memory and all data that was not synced.
    Crash,
    Restart,
    /// The server cannot communicate with the other servers. The client can still reach it.
    Partition,
    Repair,
}

impl Fault {
    fn happen(self, sim: &mut Sim<'_>, victim: &str) {
        let others = || SERVERS.into_iter().filter(|name| *name != victim);
        match self {
            Self::Crash => sim.crash(victim),
            Self::Restart => sim.bounce(victim),
            Self::Partition => others().for_each(|other| sim.partition(victim, other)),
            Self::Repair => others().for_each(|other| sim.repair(victim, other)),
        }
    }
}

/// Runs `seed` and prints its trace. Panics if an acknowledged write is lost or the servers differ.
pub(crate) fn run(seed: u64) {
    with_cluster(seed, write_through_faults);
}

/// Starts three servers in a simulation of `seed`, and passes it to `scenario`.
pub(crate) fn with_cluster<T: Send>(seed: u64, scenario: impl FnOnce(&mut Sim<'_>, &Seen) -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK);
        thread.spawn_scoped(scope, || simulate(seed, scenario)).unwrap().join().unwrap()
    })
}

fn simulate<T>(seed: u64, scenario: impl FnOnce(&mut Sim<'_>, &Seen) -> T) -> T {
    runtime::seed_thread(seed);
    let dir = tempfile::tempdir().unwrap();
    let mut sim = Builder::new()
        .rng_seed(seed)
        .epoch(UNIX_EPOCH + Duration::from_hours(500_000))
        .simulation_duration(Duration::from_mins(5))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(5))
        .tcp_capacity(4096)
        .build();
    let seen = Seen::default();
    for name in SERVERS {
        let server = Server::new(name, dir.path().join(name), seen.clone());
        sim.host(name, move || server.clone().run());
    }
    scenario(&mut sim, &seen)
}

fn write_through_faults(sim: &mut Sim<'_>, seen: &Seen) {
    sim.client("client", client::write(seen.clone()));
    let mut faults = FAULTS.into_iter().peekable();
    let mut victim = String::new();
    while !sim.step().unwrap() {
        let acknowledged = seen.acknowledged.load(Ordering::Relaxed);
        while let Some((_, fault)) = faults.next_if(|(write, _)| *write <= acknowledged) {
            if matches!(fault, Fault::Crash | Fault::Partition) {
                victim = seen.primary();
            }
            println!("{LINE}{:?}: {fault:?} of {victim}", sim.elapsed());
            fault.happen(sim, &victim);
        }
    }
    assert_eq!(faults.next(), None, "the run ended before its last fault");
}
