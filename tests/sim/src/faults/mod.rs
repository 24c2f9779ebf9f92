//! The schedule of faults: when each one strikes, and whom.
//!
//! A seed enables only some kinds of faults, so that those meet each other often (swarm testing).
//! Bugs need a rare order of events. So faults come in bursts, prefer the primary, and many lie in
//! wait until a server reaches a mark, such as a vote or the install of a snapshot.
//!
//! In a burst, one fault often ends the state that another has caused. So some faults strike alone.
//! And a run opens and closes with faults that lead to the states that chance hardly reaches.

mod disk;
mod kind;
mod network;
mod process;
mod split;
mod story;
mod strike;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::sometimes::ENTRY;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::kind::Kind;
pub(crate) use self::network::heal_links;
pub(crate) use self::process::power_on;
pub(crate) use self::split::answers;
pub(crate) use self::story::{Line, story, tell};
use self::strike::{Strike, Victims};
use crate::cluster::Cluster;
use crate::sometimes::AIMS;
use crate::world::{self, Rng, pick};

/// A time with faults. Those that have not ended by its end remain.
pub(crate) struct Storm {
    /// `None`: the faults strike one after the other, and the storm ends with the last.
    length: Option<Duration>,
    faults: Vec<Fault>,
}

/// Draws the storms of a run. The numbers in `without` are left out, and change no other fault.
pub(crate) fn draw(cluster: &Cluster, without: &BTreeSet<usize>) -> Vec<Storm> {
    if cluster.config.quiet {
        return vec![Storm { length: Some(Duration::from_mins(1)), faults: Vec::new() }];
    }
    let rng = &mut world::rng("faults");
    let kinds = Kind::swarm(rng, &cluster.config);
    let mut numbers = 1..;
    let mut storms = vec![Storm::opening(cluster, &mut numbers)];
    for _ in 0..pick(rng, &[1, 1, 2, 2, 3]) {
        for number in numbers.by_ref().take(rng.random_range(0..=2)) {
            storms.push(Storm::lone(rng, number));
        }
        let count = rng.random_range(3..=16);
        storms.push(Storm::draw(rng, numbers.by_ref().take(count), &kinds));
    }
    storms.extend(numbers.next().map(|number| Storm::closing(cluster, number)));
    for storm in &mut storms {
        storm.faults.retain(|fault| !without.contains(&fault.number));
    }
    storms
}

impl Storm {
    fn opening(cluster: &Cluster, numbers: impl Iterator<Item = usize>) -> Self {
        let rng = &mut world::rng("opening");
        let faults = Kind::opening(rng, cluster).iter().zip(numbers).map(|(kind, number)| Fault {
            victims: Victims::Primary,
            mark: None,
            ..Fault::draw(rng, number, &[*kind], Duration::ZERO)
        });
        Self { length: None, faults: faults.collect() }
    }

    fn closing(cluster: &Cluster, number: usize) -> Self {
        let rng = &mut world::rng("closing");
        let (kind, victims) = Kind::closing(cluster);
        // The servers that the last storm has stopped need a second to restart.
        let fault = Fault {
            victims,
            mark: None,
            at: Duration::from_millis(1_500),
            lasts: Duration::ZERO,
            ..Fault::draw(rng, number, &[kind], Duration::ZERO)
        };
        Self { length: None, faults: vec![fault] }
    }

    fn draw(rng: &mut Rng, numbers: impl Iterator<Item = usize>, kinds: &[Kind]) -> Self {
        let length = rng.random_range(2_000..6_000);
        let mut at = rng.random_range(0..length);
        let fault = |number| {
            let in_burst = rng.random_bool(0.5);
            at = if in_burst { at + rng.random_range(0..400) } else { rng.random_range(0..length) };
            Fault::draw(rng, number, kinds, Duration::from_millis(at % length))
        };
        Self { length: Some(Duration::from_millis(length)), faults: numbers.map(fault).collect() }
    }

    /// One fault that does not end. It strikes mostly the primary, while an entry is in flight.
    fn lone(rng: &mut Rng, number: usize) -> Self {
        let at = Duration::from_millis(rng.random_range(200..500));
        let length = at + Duration::from_millis(rng.random_range(1_000..2_000));
        let fault = Fault {
            victims: if rng.random_ratio(5, 6) { Victims::Busy } else { Victims::Any },
            mark: Some(ENTRY.name),
            at,
            lasts: length,
            ..Fault::draw(rng, number, Kind::LONE, at)
        };
        Self { length: Some(length), faults: vec![fault] }
    }

    pub(crate) async fn run(self, cluster: &'static Cluster) {
        let mut faults = JoinSet::new();
        for fault in self.faults {
            faults.spawn_local(fault.run(cluster));
            if self.length.is_none() {
                faults.join_next().await;
            }
        }
        sleep(self.length.unwrap_or_default()).await;
        faults.shutdown().await;
    }
}

#[derive(Debug)]
struct Fault {
    number: usize,
    kind: Kind,
    victims: Victims,
    /// From the beginning of the storm.
    at: Duration,
    /// From then on, the fault waits until a process reaches this mark.
    mark: Option<&'static str>,
    lasts: Duration,
    /// For the details, which depend on the state of the cluster.
    rng: Rng,
}

impl Fault {
    fn draw(rng: &mut Rng, number: usize, kinds: &[Kind], at: Duration) -> Self {
        let rng = &mut Rng::from_rng(rng);
        let (kind, victims) = (pick(rng, kinds), Victims::draw(rng));
        let longest = pick(rng, &[30, 300, 1_500, 1_500, 5_000, 5_000, 20_000]);
        let lasts = Duration::from_millis(rng.random_range(1..longest));
        let mark = rng.random_ratio(2, 5).then(|| pick(rng, AIMS));
        // Most marks are rare, so their faults begin to wait early.
        let at = if mark.is_some() { at / 4 } else { at };
        Self { number, kind, victims, at, mark, lasts, rng: Rng::from_rng(rng) }
    }

    async fn run(mut self, cluster: &'static Cluster) {
        sleep(self.at).await;
        let mut marked = None;
        if let Some(mark) = self.mark {
            marked = cluster.machine(world::next_mark(mark).await.host().name());
            if self.rng.random_ratio(1, 3) {
                sleep(Duration::from_millis(self.rng.random_range(1..30))).await;
            }
        }
        let victims = self.victims.choose(cluster, marked, &mut self.rng);
        let Self { number, kind, mark, lasts, rng, .. } = self;
        let after =
            marked.zip(mark).map(|(machine, mark)| format!(", just after \"{mark}\" at {}", machine.name()));
        let strike = Strike { cluster, victims, lasts, rng, number, occasion: after.unwrap_or_default() };
        kind.strike(strike).await;
    }
}
