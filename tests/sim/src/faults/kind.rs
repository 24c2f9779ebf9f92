//! The kinds of faults, and the choice of those that a seed uses.

use rand::RngExt as _;

use super::story::tell;
use super::strike::{Strike, Victims};
use super::{disk, network, process, split};
use crate::agent::{Action, Plan};
use crate::cluster::Cluster;
use crate::config::Config;
use crate::world::{Rng, pick};

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Kill,
    Pause,
    PowerCut,
    ClockJump,
    ClockDrift,
    Partition,
    Hold,
    Delay,
    Reset,
    SlowDisk,
    HungDisk,
    FailingDisk,
    FullDisk,
    CrashInOperation,
    Damage,
    Wipe,
    OlderCopy,
    /// Not a fault, but it disturbs the cluster like one.
    Operator,
    StaggeredShutdown,
    InterruptedChange,
    Split,
    KillAfterDamage,
}

impl Kind {
    /// The kinds that strike alone: those that can leave a server half working.
    pub(super) const LONE: &[Self] = &[
        Self::Partition,
        Self::Hold,
        Self::Hold,
        Self::Hold,
        Self::Delay,
        Self::SlowDisk,
        Self::HungDisk,
        Self::HungDisk,
        Self::FullDisk,
    ];

    /// Draws the faults with which a run begins. They need a settled cluster, and no other fault.
    pub(super) fn opening(rng: &mut Rng, cluster: &Cluster) -> &'static [Self] {
        match (cluster.machines.len(), Plan::of(cluster).is_managed()) {
            (1, _) => &[],
            (3.., true) => &[Self::Split, Self::StaggeredShutdown],
            // A manager would finish the change at once.
            (4.., false) => &[Self::Split, Self::InterruptedChange, Self::Split],
            _ => pick(rng, &[&[][..], &[Self::Split], &[Self::InterruptedChange, Self::Split]]),
        }
    }

    /// Draws the fault with which a run ends. At the beginning, a lost disk would rule out other faults.
    pub(super) fn closing(cluster: &Cluster) -> (Self, Victims) {
        if cluster.config.witness && Plan::of(cluster).is_managed() {
            return (Self::Wipe, Victims::Witness);
        }
        (Self::KillAfterDamage, Victims::Any)
    }

    /// Draws the kinds of a seed. Each is in the list as often as its weight says.
    pub(super) fn swarm(rng: &mut Rng, config: &Config) -> Vec<Self> {
        let weights = [
            (Self::Kill, 2),
            (Self::Pause, 2),
            (Self::PowerCut, 4),
            (Self::ClockJump, usize::from(!config.jump.is_zero())),
            (Self::ClockDrift, usize::from(config.drift > 0.0)),
            (Self::Partition, 4),
            (Self::Hold, 4),
            (Self::Delay, 2),
            (Self::Reset, 2),
            (Self::SlowDisk, 2),
            (Self::HungDisk, 2),
            (Self::FailingDisk, 1),
            (Self::FullDisk, 1),
            (Self::CrashInOperation, 3),
            (Self::Damage, 2),
            (Self::Wipe, 1),
            (Self::OlderCopy, 2),
            (Self::Operator, 6),
        ];
        let share = pick(rng, &[0.2, 0.5, 1.0]);
        loop {
            let enabled = weights.into_iter().filter(|_| rng.random_bool(share));
            let kinds: Vec<Self> = enabled.flat_map(|(kind, weight)| vec![kind; weight]).collect();
            if !kinds.is_empty() {
                return kinds;
            }
        }
    }

    /// Returns when the fault has ended. If the future is dropped before, the fault remains.
    pub(super) async fn strike(self, mut strike: Strike) {
        match self {
            Self::Kill => process::kill(strike),
            Self::Pause => process::pause(strike).await,
            Self::PowerCut => process::cut_power(strike).await,
            Self::ClockJump => process::jump_clock(strike),
            Self::ClockDrift => process::drift_clock(strike),
            Self::Partition => network::partition(strike).await,
            Self::Hold => network::hold(strike).await,
            Self::Delay => network::delay(strike).await,
            Self::Reset => network::reset(strike),
            Self::SlowDisk => disk::slow(strike).await,
            Self::HungDisk => disk::hang(strike).await,
            Self::FailingDisk => disk::fail(strike).await,
            Self::FullDisk => disk::fill(strike).await,
            Self::CrashInOperation => disk::crash(strike).await,
            Self::Damage => disk::damage(&mut strike),
            Self::KillAfterDamage => disk::kill_after_damage(strike).await,
            Self::Wipe => disk::wipe(strike).await,
            Self::OlderCopy => disk::revert(strike).await,
            Self::StaggeredShutdown => process::shut_down_staggered(strike).await,
            Self::InterruptedChange => split::interrupt_change(strike).await,
            Self::Split => split::split(strike).await,
            Self::Operator => {
                let action = Action::draw(&mut strike.rng, strike.cluster);
                tell(Some(strike.number), format_args!("{action}{}", strike.occasion));
                action.run(strike.cluster).await;
            }
        }
    }
}
