//! The seeds with lasting bad weather: slow links, slow disks and repeated pauses, with the default settings.
//!
//! The weather is no failure, so the cluster must keep its primary and commit. It must also survive real failures
//! in that weather. Its primary is cut off and must then confirm no read, and later returns with an empty disk.

use std::fmt;
use std::time::Duration;

use quorate_storage::simulated::Part;
use rand::RngExt as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::clients::Clients;
use crate::cluster::{Cluster, Machine};
use crate::faults::{self, tell};
use crate::world::net::{self, Link};
use crate::world::{self, Broken, Process, Rng, pick};
use crate::{agent, liveness};

const FEW_TERMS: &str = "few terms";
/// Each server that pauses does so this often.
const PAUSE_PERIOD: Duration = Duration::from_secs(4);
/// The servers have this long to adapt, and may hold [`TERMS_TO_ADAPT`] elections meanwhile.
const ADAPTING: Duration = Duration::from_secs(9);
const TERMS_TO_ADAPT: u64 = 2;
/// For this long, they must then hold none.
const STEADY: Duration = Duration::from_secs(12);
/// A witness that wins hands over, and a pause can spoil one attempt.
const TERMS_TO_FAIL_OVER: u64 = 3;
/// The longest time until a commit. It covers the longest election timeout, an election and a write.
const COMMIT_LIMIT: Duration = Duration::from_secs(20);
/// The time between two reads from the primary that is cut off.
const READ_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy)]
struct Weather {
    round_trip: Duration,
    /// Whether only the links of the last machine have that round trip.
    is_one_far: bool,
    sync: Duration,
    pause: Duration,
    /// Whether all machines pause at the same moment, and not in turn.
    pause_together: bool,
}

impl Weather {
    /// Each kind is there in half of the seeds. A round trip plus a sync stays within the stated limit of a second.
    fn draw(rng: &mut Rng) -> Self {
        let mut up_to =
            |most: u64| Duration::from_millis(if rng.random() { rng.random_range(20..=most) } else { 0 });
        let round_trip = up_to(600);
        let sync = up_to(500).min(Duration::from_secs(1) - round_trip);
        let pause = up_to(800);
        Self {
            round_trip,
            is_one_far: rng.random_ratio(1, 3),
            sync,
            pause,
            pause_together: rng.random_ratio(1, 4),
        }
    }

    fn cover(self, cluster: &Cluster, machine: &Machine) {
        let is_far =
            |machine: &Machine| cluster.machines.last().is_some_and(|last| last.host == machine.host);
        for other in &cluster.machines {
            let is_slow = !self.is_one_far || is_far(machine) || is_far(other);
            let distance =
                Duration::from_millis(if is_slow { self.round_trip.as_millis() as u64 / 2 } else { 0 });
            change_both_ways(machine, other, |link| *link = Link { distance, ..Link::default() });
        }
        for part in [Part::Log, Part::Tables] {
            machine.disk.set_sync_time(part, self.sync);
        }
    }

    async fn keep_pausing(self, machine: &'static Machine, first: Duration) {
        sleep(if self.pause_together { Duration::ZERO } else { first }).await;
        loop {
            let processes = machine.host.processes();
            processes.iter().copied().for_each(Process::pause);
            sleep(self.pause).await;
            processes.into_iter().for_each(Process::resume);
            sleep(PAUSE_PERIOD - self.pause).await;
        }
    }
}

impl fmt::Display for Weather {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { round_trip, sync, pause, .. } = self;
        let links = if self.is_one_far { "to the last machine" } else { "between all machines" };
        let order = if self.pause_together { "all at once" } else { "in turn" };
        write!(f, "round trips of {round_trip:?} {links}, syncs of {sync:?}, pauses of {pause:?} {order}")
    }
}

pub(crate) async fn run(cluster: &'static Cluster, clients: &Clients) -> Result<(), Broken> {
    let rng = &mut world::rng("weather");
    let weather = Weather::draw(rng);
    tell(None, weather);
    let mut pauses = JoinSet::new();
    for (machine, place) in cluster.machines.iter().zip(0..) {
        weather.cover(cluster, machine);
        if !weather.pause.is_zero() {
            let first = PAUSE_PERIOD * place / cluster.machines.len() as u32;
            pauses.spawn_local(weather.keep_pausing(machine, first));
        }
    }

    with_terms(cluster, TERMS_TO_ADAPT, "while the servers adapt", sleep(ADAPTING)).await?;
    let steady = async { tokio::join!(sleep(STEADY), commit(clients)).1 };
    with_terms(cluster, 0, "after the servers have adapted", steady).await??;

    let old = working_primary(cluster).await?;
    let failover = async {
        if pick(rng, &[true, true, false]) {
            check_cut_off(cluster, old).await;
        }
        tell(None, format_args!("{}: power cut", old.name()));
        old.cut_power();
        commit(clients).await
    };
    with_terms(cluster, TERMS_TO_FAIL_OVER, "in the failover", failover).await??;

    tell(None, format_args!("{} returns with an empty disk", old.name()));
    old.lose_disk().wipe();
    weather.cover(cluster, old);
    faults::power_on(cluster, old);
    agent::settle(cluster).await?;

    tell(None, "the cluster is repaired; the weather clears");
    pauses.shutdown().await;
    liveness::heal(cluster, &cluster.machines);
    agent::settle(cluster).await
}

fn change_both_ways(one: &Machine, other: &Machine, change: impl Fn(&mut Link)) {
    net::change_link(one.host, other.host, &change);
    net::change_link(other.host, one.host, &change);
}

/// Runs `phase`, in which at most `allowed` terms may begin.
async fn with_terms<T>(
    cluster: &Cluster,
    allowed: u64,
    when: &str,
    phase: impl Future<Output = T>,
) -> Result<T, Broken> {
    let term = || {
        let terms =
            cluster.machines.iter().filter_map(|machine| machine.inspect(|node| node.status().ok())?);
        terms.map(|status| status.term).max().unwrap_or_default()
    };
    let before = term();
    let result = phase.await;
    let begun = term().saturating_sub(before);
    if begun > allowed {
        return Err(Broken::new(FEW_TERMS, format!("{begun} terms began {when}, and {allowed} may")));
    }
    Ok(result)
}

async fn commit(clients: &Clients) -> Result<(), Broken> {
    let late = |_| Broken::new("liveness", format!("nothing was committed in {COMMIT_LIMIT:?}"));
    timeout(COMMIT_LIMIT, clients.commit()).await.map_err(late)
}

/// A pause of all machines hides the primary for a moment.
async fn working_primary(cluster: &Cluster) -> Result<&'static Machine, Broken> {
    let found = async {
        loop {
            match cluster.primary() {
                Some(primary) => return primary,
                None => sleep(READ_PAUSE).await,
            }
        }
    };
    timeout(PAUSE_PERIOD, found).await.map_err(|_| Broken::new("liveness", "no server is the primary"))
}

/// Cuts the primary off. It must confirm no read that begins afterwards, and its lease must end on time, whatever
/// its settings are and whatever it has learned about the weather.
async fn check_cut_off(cluster: &Cluster, primary: &'static Machine) {
    tell(None, format_args!("{} (primary): packets to and from the other machines are lost", primary.name()));
    for other in &cluster.machines {
        change_both_ways(primary, other, |link| link.cut = true);
    }
    let lease_end = world::now() + cluster.config.timing.lease();
    let end = world::now() + 2 * cluster.config.timing.recent();
    let mut reads = JoinSet::new();
    while world::now() < end {
        let levels: &[&str] =
            if world::now() > lease_end { &["linearizable", "lease"] } else { &["linearizable"] };
        for level in levels {
            reads.spawn_local(async move {
                if faults::answers(primary, level).await {
                    let detail = format!("{} is cut off, and has answered a {level} read", primary.name());
                    world::fail(Broken::new("only a quorum confirms a read", detail));
                }
            });
        }
        sleep(READ_PAUSE).await;
    }
}
