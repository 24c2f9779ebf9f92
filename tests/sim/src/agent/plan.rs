//! What a seed draws for the management of its cluster.

use std::time::Duration;

use quorate_policy::detect::supervisor::Restart;
use rand::RngExt as _;

use crate::cluster::Cluster;
use crate::world::{self, Rng};

/// Who starts the servers and repairs the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Management {
    /// A service manager starts the servers, and the operator repairs the membership.
    Operator,
    /// An LFD on each machine, a GFD, and one or two managers. The numbers are indexes of machines.
    Processes { gfd: usize, managers: [usize; 2], restart: Restart },
    /// `quorate node` on each machine.
    Nodes,
}

#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(super) management: Management,
    /// The interval between the heartbeats of the detectors.
    pub(super) heartbeat: Duration,
    /// The settings of the new cluster.
    pub(super) settings: [(&'static str, String); 4],
    /// A value of `remove-after` that a fault can outlast; `None` keeps the default.
    pub(super) remove_after: Option<&'static str>,
}

impl Plan {
    /// Returns the same plan each time.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let (config, rng) = (&cluster.config, &mut world::rng("agent"));
        if config.weather {
            return Self::with_defaults(
                cluster,
                if rng.random() { Management::Nodes } else { Management::Operator },
            );
        }
        let [gfd, first, second] = [(); 3].map(|()| rng.random_range(0..cluster.machines.len()));
        let restart = if rng.random() { Restart::OnCommand } else { Restart::Always };
        let management = match rng.random_range(0..10) {
            _ if config.quiet || config.founds => Management::Operator,
            0..2 => Management::Processes { gfd, managers: [first, second], restart },
            2 => Management::Nodes,
            _ => Management::Operator,
        };
        let settings = [
            // Mostly shorter than a fault, so that the manager acts.
            ("stabilization", world::pick(rng, &["100ms", "100ms", "600ms", "2s"]).to_owned()),
            ("target-size", (config.servers - usize::from(config.witness)).to_string()),
            ("checkpoint-interval", if config.quiet { "60s".to_owned() } else { checkpoint_interval(rng) }),
            ("mode", mode(config.passive)),
        ];
        // Each node watches all others, which costs far more heartbeats.
        let heartbeat = rng.random_range(if management == Management::Nodes { 200..=500 } else { 80..=300 });
        let remove_after = (!config.quiet && rng.random_ratio(1, 3)).then_some("1s");
        Self { management, heartbeat: Duration::from_millis(heartbeat), settings, remove_after }
    }

    fn with_defaults(cluster: &Cluster, management: Management) -> Self {
        let config = &cluster.config;
        let settings = [
            ("stabilization", "5s".to_owned()),
            ("target-size", (config.servers - usize::from(config.witness)).to_string()),
            ("checkpoint-interval", "60s".to_owned()),
            ("mode", mode(config.passive)),
        ];
        Self { management, heartbeat: Duration::from_millis(250), settings, remove_after: None }
    }

    pub(crate) fn is_managed(&self) -> bool {
        self.management != Management::Operator
    }
}

pub(super) fn checkpoint_interval(rng: &mut Rng) -> String {
    world::pick(rng, &["100ms", "1s", "60s", "5", "50", "never"]).to_owned()
}

pub(super) fn mode(passive: bool) -> String {
    if passive { "passive" } else { "active" }.to_owned()
}
