//! What a seed draws for the cluster as a whole. The clients, the detectors and the faults draw
//! their own parts.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_cluster::node::{LOG_KEEP, Timing};
use quorate_storage::log::LogOptions;
use rand::RngExt as _;

use crate::world::{self, pick};

#[derive(Debug)]
pub(crate) struct Config {
    /// The number of servers at the start, including the witness.
    pub(crate) servers: usize,
    /// The number of further machines, whose servers begin without a vote.
    pub(crate) spares: usize,
    /// Whether the last of the `servers` is a witness.
    pub(crate) witness: bool,
    pub(crate) passive: bool,
    pub(crate) timing: Timing,
    /// Settings that differ from `timing`, by the name of the server.
    pub(crate) other_timings: BTreeMap<String, Timing>,
    pub(crate) log_keep: u64,
    pub(crate) log: LogOptions,
    /// The longest time of a packet on a healthy link, in milliseconds.
    pub(crate) latency: u64,
    /// The time of a sync on a healthy disk, in milliseconds. Each machine draws its own.
    pub(crate) sync_time: RangeInclusive<u64>,
    /// How far the rate of a clock may be from 1.
    pub(crate) drift: f64,
    /// How far a wall clock may jump from the true time.
    pub(crate) jump: Duration,
    /// Whether the servers have locks, keys and limits, and clients use them.
    pub(crate) coordinates: bool,
    /// Whether the servers have a Redis port, and clients use it.
    pub(crate) redis: bool,
    /// Whether the servers have job queues, and clients use one.
    pub(crate) jobs: bool,
    /// Whether the servers have a service with bugs, and so do dry runs.
    pub(crate) buggy: bool,
    /// A light load and no faults, to measure the simulator's speed.
    pub(crate) quiet: bool,
    /// Whether empty servers found the cluster together, as with `--peers`.
    pub(crate) founds: bool,
    /// Whether slow links, slow disks and pauses last for the whole run, in place of the other faults.
    pub(crate) weather: bool,
}

impl Config {
    pub(crate) fn draw(seed: u64) -> Self {
        let rng = &mut world::rng("cluster");
        let servers = pick(rng, &[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 6, 7]);
        let heartbeat = Duration::from_millis(pick(rng, &[50, 100, 100, 100, 200]));
        // The program requires at least one and a half heartbeats.
        let election = heartbeat * pick(rng, &[3, 3, 3, 4, 8]) / 2;
        Self {
            servers,
            spares: usize::from(servers < 7 && rng.random_ratio(1, 4)),
            witness: servers > 2 && rng.random_ratio(1, 4),
            passive: rng.random_ratio(1, 4),
            timing: Timing { heartbeat, election: (election, 2 * election) },
            other_timings: BTreeMap::new(),
            log_keep: pick(rng, &[0, 1, 5, 20, 100, LOG_KEEP]),
            log: LogOptions {
                chunk_bytes: pick(rng, &[8, 32, 64, 256]) << 10,
                cache_bytes: pick(rng, &[1, 16, 1_024]) << 10,
            },
            latency: pick(rng, &[1, 2, 5, 10]),
            sync_time: 0..=pick(rng, &[1, 3, 10, 30]),
            drift: pick(rng, &[0.0, 0.0, 0.001, 0.2]),
            jump: Duration::from_secs(pick(rng, &[0, 0, 0, 2, 600, 86_400])),
            // Not drawn, so that even a short search has such seeds, and it is easy to select them.
            coordinates: seed.is_multiple_of(3),
            redis: seed % 5 == 3,
            jobs: seed.is_multiple_of(4),
            // Never with locks or jobs. Their checkers note when the journal is called, and would count dry runs.
            buggy: seed % 6 == 1,
            quiet: false,
            founds: false,
            weather: false,
        }
    }

    /// The default settings. In a third of the seeds, some servers have another election timeout.
    pub(crate) fn for_weather() -> Self {
        let rng = &mut world::rng("weather's cluster");
        let servers = pick(rng, &[3, 3, 3, 5]);
        let mut other_timings = BTreeMap::new();
        if rng.random_ratio(1, 3) {
            for number in 1..=rng.random_range(1..servers) {
                let election = Duration::from_millis(pick(rng, &[300, 1_000]));
                let timing = Timing { election: (election, 2 * election), ..Timing::default() };
                other_timings.insert(format!("S{number}"), timing);
            }
        }
        Self {
            servers,
            witness: rng.random_ratio(1, 5),
            passive: rng.random_ratio(1, 5),
            other_timings,
            quiet: false,
            weather: true,
            ..Self::quiet()
        }
    }

    pub(crate) fn timing_of(&self, server: &str) -> Timing {
        self.other_timings.get(server).copied().unwrap_or(self.timing)
    }

    /// Three servers with the default settings.
    pub(crate) fn quiet() -> Self {
        Self {
            servers: 3,
            spares: 0,
            witness: false,
            passive: false,
            timing: Timing::default(),
            other_timings: BTreeMap::new(),
            log_keep: LOG_KEEP,
            log: LogOptions { chunk_bytes: 1 << 20, ..LogOptions::default() },
            latency: 1,
            sync_time: 1..=1,
            drift: 0.0,
            jump: Duration::ZERO,
            coordinates: false,
            redis: false,
            jobs: false,
            buggy: false,
            quiet: true,
            founds: false,
            weather: false,
        }
    }
}

impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { servers, spares, witness, passive, timing, log_keep, .. } = self;
        let witness = if *witness { format!(" (S{servers} is a witness)") } else { String::new() };
        let (mode, heartbeat) = (if *passive { "passive" } else { "active" }, timing.heartbeat);
        write!(
            f,
            "servers {servers}{witness}, spares {spares}, {mode}, heartbeat {heartbeat:?}, log-keep {log_keep}"
        )?;
        for (name, timing) in &self.other_timings {
            write!(f, ", election timeout {:?} on {name}", timing.election.0)?;
        }
        f.write_str(if self.coordinates { ", with locks" } else { "" })?;
        f.write_str(if self.jobs { ", with jobs" } else { "" })?;
        f.write_str(if self.buggy { ", with a buggy service" } else { "" })?;
        f.write_str(if self.redis { ", with Redis clients" } else { "" })
    }
}
