//! The run of one seed, from the founding of the cluster to the last check.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use crate::clients::Clients;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::faults::{self, Line};
use crate::world::{self, Broken, Host, net, trace};
use crate::{agent, founding, liveness, second_cluster, weather};

/// Unoptimised futures overflow a smaller stack.
pub(crate) const STACK: usize = 64 << 20;
/// The product derives its connection slots from the limit of open files, so that must be the same
/// on every machine. A run that leaks memory must abort before it harms the others.
const LIMITS: [(Resource, u64); 2] = [(Resource::Nofile, 1_024), (Resource::Data, 2 << 30)];
/// A run hangs if its simulated time stands still for this much real time.
const WATCHDOG: Duration = Duration::from_mins(1);
/// The rule that such a run breaks.
pub(crate) const HANG: &str = "hang";
/// Each phase has a shorter limit of its own.
const LONGEST_RUN: Duration = Duration::from_mins(10);

/// The simulated time in milliseconds, for the watchdog.
static PROGRESS: AtomicU64 = AtomicU64::new(0);

/// All that decides what happens in a run.
#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub(crate) seed: u64,
    /// The numbers of faults to leave out.
    pub(crate) without: BTreeSet<usize>,
    /// Selects other delays of packets and other random numbers for the processes. The cluster and
    /// the schedule of faults stay the same.
    pub(crate) timing: u64,
    /// See [`Config::quiet`].
    pub(crate) quiet: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The broken rule, and the details.
    pub(crate) broken: Option<(String, String)>,
    pub(crate) story: Vec<Line>,
    pub(crate) marks: BTreeSet<String>,
    pub(crate) digest: u64,
    pub(crate) simulated: Duration,
    pub(crate) cpu: Duration,
}

impl Outcome {
    /// The outcome of a run that could not report one.
    pub(crate) fn aborted(rule: &str, detail: String) -> Self {
        Self { broken: Some((rule.to_owned(), detail)), ..Self::default() }
    }

    pub(crate) fn rule(&self) -> Option<&str> {
        self.broken.as_ref().map(|(rule, _)| rule.as_str())
    }

    /// The numbers of the faults that struck, in that order.
    pub(crate) fn faults(&self) -> Vec<usize> {
        let mut seen = BTreeSet::new();
        self.story.iter().filter_map(|line| line.fault).filter(|fault| seen.insert(*fault)).collect()
    }
}

impl Run {
    /// Runs the seed on a new thread, while this one is the watchdog. Call it only once in a process:
    /// libraries keep counters in statics, and derive their seeds from them.
    pub(crate) fn execute(self) -> Outcome {
        for (resource, limit) in LIMITS {
            if let Err(error) = setrlimit(resource, Rlimit { current: Some(limit), ..getrlimit(resource) }) {
                return Outcome::aborted("crash", format!("cannot set {resource:?} to {limit}: {error}"));
            }
        }
        let (sender, outcome) = mpsc::channel();
        let thread = std::thread::Builder::new().stack_size(STACK).spawn(move || {
            _ = sender.send(self.simulate());
            // The simulated processes are never dropped.
            loop {
                std::thread::park();
            }
        });
        if let Err(error) = thread {
            return Outcome::aborted("crash", format!("cannot start a thread: {error}"));
        }
        loop {
            let before = PROGRESS.load(Ordering::Relaxed);
            match outcome.recv_timeout(WATCHDOG) {
                Ok(outcome) => return outcome,
                Err(RecvTimeoutError::Timeout) if PROGRESS.load(Ordering::Relaxed) > before => {}
                Err(_) => {
                    let hang = Outcome::aborted(HANG, "the simulated time stands still".to_owned());
                    return Outcome {
                        story: faults::story(),
                        simulated: Duration::from_millis(before),
                        ..hang
                    };
                }
            }
        }
    }

    fn simulate(self) -> Outcome {
        world::begin(self.seed, self.timing);
        world::fail_on_panic();
        quorate_machine::sometimes::observe(world::mark);
        // The panic hook records the cause.
        _ = catch_unwind(|| {
            let director = Host::new("sim").spawn("director", async {
                self.direct().await.unwrap_or_else(world::fail);
            });
            while director.is_alive() && world::broken().is_none() {
                world::step();
                PROGRESS.store(world::now().as_millis() as u64, Ordering::Relaxed);
                if world::now() > LONGEST_RUN {
                    world::fail(Broken::new(
                        "liveness",
                        format!("the run has not ended after {LONGEST_RUN:?}"),
                    ));
                }
            }
        });
        Outcome {
            broken: world::broken().map(|broken| (broken.rule.to_owned(), broken.detail)),
            story: faults::story(),
            marks: world::marks_reached().into_iter().map(str::to_owned).collect(),
            digest: net::digest(),
            simulated: world::now(),
            cpu: world::cpu_time(),
        }
    }

    /// The script of a run. It has a host of its own, which no fault touches.
    async fn direct(self) -> Result<(), Broken> {
        if !self.quiet && self.seed % 20 == 18 {
            return second_cluster::run().await;
        }
        if !self.quiet && self.seed % 10 == 9 {
            return founding::run(&self.without).await;
        }
        let config = if self.quiet {
            Config::quiet()
        } else if self.seed % 10 == 7 {
            Config::for_weather()
        } else {
            Config::draw(self.seed)
        };
        trace!("{config:?}");
        faults::tell(None, &config);
        net::set_latency(config.latency);
        let cluster = Cluster::new(config);
        let clients = Clients::new(cluster);
        cluster.machines.iter().for_each(|machine| agent::boot(cluster, machine));
        agent::form(cluster).await?;
        clients.start();
        if cluster.config.weather {
            weather::run(cluster, &clients).await?;
            return clients.finish().await;
        }
        let rng = &mut world::rng("liveness");
        for storm in faults::draw(cluster, &self.without) {
            storm.run(cluster).await;
            liveness::check(cluster, &clients, rng).await?;
            faults::tell(None, "a write commits; all faults are healed");
            liveness::heal(cluster, &cluster.machines);
            agent::repair(cluster).await;
        }
        agent::settle(cluster).await?;
        clients.finish().await
    }
}
