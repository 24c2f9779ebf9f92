//! The faults of a drill, as a pure function of its seed and its flags.
//!
//! Kinds are dealt like a shuffled deck, so that a short run meets many. A round has at most one
//! wipe, which strikes a minority. Each round begins with a settled cluster, so a majority is never
//! wiped.

use std::fmt::{self, Display};
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

/// A primary that is stuck needs about half of this to hand over.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// Three servers on two cores open a million keys, and replay up to a minute of the hard drill's writes.
pub(crate) const RESTART: Duration = Duration::from_secs(45);
/// Enough for an election, and for a client to leave a server that does not answer.
pub(crate) const FAILOVER: Duration = Duration::from_millis(2_500);

/// Which drill runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    Plain,
    Hard,
    Calm,
}

/// Two faults strike in this order: commands need a whole cluster, and a failover should meet the
/// other fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Kind {
    /// Start with the last release, upgrade one node at a time, and finalize
    Upgrade,
    /// Begin a rotation of the CA, or finish it
    RotateCa,
    /// Change between active and passive mode
    Mode,
    /// Rotate the token of programs that hold locks and jobs, with a grace and without
    RotateToken,
    /// The proxy restarts three times, for 0.3 to 1 s
    RestartProxy,
    /// Each look-up takes 5 s
    DnsSlow,
    /// The name server does not answer
    DnsDown,
    /// Machines get new addresses or swap them, and DNS follows later
    DnsLate,
    /// Cut one link, or cut a minority off in one direction or both
    Partition,
    /// Congest links, so that a round trip takes about 60 to 400 ms
    SlowLink,
    /// A round trip between any two machines takes 120, 250 or 600 ms (not with --hard)
    FarApart,
    /// So does one to a minority (not with --hard)
    FarMember,
    /// All syncs of all machines take 200, 300 or 500 ms longer (not with --hard)
    SlowSyncs,
    /// The servers stop in turn for 400, 600 or 800 ms, each one every 4 s (not with --hard)
    ShortPauses,
    /// Fill disks until 100 MiB, 512 KiB or nothing is left
    FullDisk,
    /// Syncs take 60 ms or 400 ms longer, or hang
    SlowDisk,
    /// Three times the capacity arrives for 15 s (--hard)
    Burst,
    /// Keys are added until the cluster refuses them (--hard)
    Growth,
    /// Other files leave 600 MiB on all disks, and keys are added until the cluster refuses them (--hard)
    TightDisk,
    /// Each read of a disk takes 0.7 s (--hard)
    SlowReads,
    /// Bits flip in the large values on a disk (--hard)
    FlippedBit,
    /// A machine's packets above 1,400 bytes are lost (--hard)
    WrongMtu,
    /// A wall clock steps ahead by 2 to 15 s, and back (--hard)
    ClockStep,
    /// A copy of a machine's disk starts on another machine (--hard)
    Copy,
    /// A snapshot takes about 35 s (--calm)
    SlowSnapshot,
    /// So does a backup (--calm)
    SlowBackup,
    /// So does the snapshot for a follower with a new disk (--calm)
    Refill,
    /// Restart one node after another, each when that is safe (--calm)
    RollingRestart,
    /// Add 100,000 keys, and delete them (--calm)
    MassDelete,
    /// SIGSTOP for all nodes and servers, for 15 s (--calm)
    Suspend,
    /// All servers are stopped for 80 ms of every 100 (--calm)
    CpuQuota,
    /// SIGKILL for servers, or for their nodes too
    Kill,
    /// SIGSTOP for nodes and their servers
    Pause,
    /// Stop nodes with SIGTERM, and take their machines off the network
    Reboot,
    /// Machines vanish from the network, and lose what they have not synced
    PowerCut,
    /// Stop all nodes one by one, and start the majority that stopped first
    StaggeredShutdown,
    /// Delete the data of a minority, which then joins again
    Wipe,
    /// Stop all nodes, flip one bit in the log of each, and start them (not with --hard)
    DamagedLogs,
}

impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().expect("no kind is hidden").get_name())
    }
}

impl Kind {
    /// The kinds of a drill. The nginx of the hard one cannot serve passive mode, and
    /// `recover plan` would have to copy and replay its data for each server. Its limits assume a fast machine.
    pub(crate) fn all(style: Style) -> Vec<Self> {
        let is_drawn = |kind: &Self| match style {
            Style::Plain => !kind.is_hard() && !kind.is_chore(),
            Style::Hard => {
                !matches!(kind, Self::Mode | Self::DamagedLogs) && !kind.is_chore() && !kind.is_weather()
            }
            Style::Calm => kind.is_chore(),
        };
        Self::value_variants().iter().copied().filter(is_drawn).collect()
    }

    /// Whether it is no fault, but what operators do to a healthy cluster.
    pub(crate) fn is_chore(self) -> bool {
        (Self::SlowSnapshot..=Self::CpuQuota).contains(&self)
    }

    /// Whether it only slows the machines down. They stay healthy, so the cluster must commit.
    pub(crate) fn is_weather(self) -> bool {
        (Self::FarApart..=Self::ShortPauses).contains(&self)
    }

    fn is_hard(self) -> bool {
        (Self::Burst..=Self::Copy).contains(&self)
    }

    /// For how long writes may pause in the hard drill, if this fault strikes a minority.
    pub(crate) fn pause_limit(self) -> Duration {
        match self {
            Self::Upgrade | Self::Mode | Self::TightDisk | Self::StaggeredShutdown => LONGEST_PAUSE,
            // The primary must notice that it is sick, and hand over.
            Self::FullDisk | Self::SlowDisk | Self::SlowReads | Self::WrongMtu => LONGEST_PAUSE,
            Self::DnsLate | Self::Partition | Self::SlowLink => Duration::from_secs(8),
            Self::FarApart | Self::FarMember | Self::SlowSyncs | Self::ShortPauses => LONGEST_PAUSE,
            // Both saturate the machine, so each write waits in the queue.
            Self::Burst | Self::Growth => Duration::from_secs(8),
            Self::RotateCa | Self::RotateToken | Self::RestartProxy | Self::DnsSlow | Self::DnsDown => {
                FAILOVER
            }
            Self::FlippedBit | Self::ClockStep | Self::Copy | Self::RollingRestart => FAILOVER,
            Self::SlowSnapshot | Self::SlowBackup | Self::Refill => LONGEST_PAUSE,
            Self::MassDelete | Self::Suspend | Self::CpuQuota | Self::DamagedLogs => LONGEST_PAUSE,
            Self::Kill | Self::Pause | Self::Reboot | Self::PowerCut | Self::Wipe => FAILOVER,
        }
    }

    /// Whether the machine may get a new replica.
    pub(crate) fn loses_data(self) -> bool {
        matches!(self, Self::Wipe | Self::FlippedBit | Self::Refill | Self::DamagedLogs)
    }

    pub(crate) fn needs_network(self) -> bool {
        (Self::DnsSlow..=Self::FarMember).contains(&self)
    }

    pub(crate) fn needs_detour(self) -> bool {
        matches!(self, Self::FarApart | Self::FarMember)
    }

    pub(crate) fn needs_disks(self) -> bool {
        matches!(self, Self::FullDisk | Self::PowerCut)
    }

    /// Whether the servers notice nothing, so that no client may lose a lock or a job.
    pub(crate) fn strikes_clients(self) -> bool {
        matches!(self, Self::RotateToken | Self::RestartProxy)
    }

    fn stops_servers(self) -> bool {
        self >= Self::Kill
    }

    pub(crate) fn may_end_servers(self) -> bool {
        matches!(self, Self::FullDisk | Self::FlippedBit) || self.stops_servers() && self != Self::Pause
    }

    /// Whether both can hold at once, and be healed one after the other.
    fn goes_with(self, other: Self) -> bool {
        match (self.min(other), self.max(other)) {
            (Self::DnsSlow | Self::DnsDown, Self::DnsDown | Self::DnsLate)
            | (Self::DnsLate, Self::Partition) => false,
            (first, second) if first.is_hard() || second.is_hard() => false,
            (first, _) if first.is_chore() => false,
            // The end of a short pause would end the long one.
            (Self::ShortPauses, Self::Pause) => false,
            (first, second) if first.is_weather() || second.is_weather() => {
                matches!(second, Self::Kill | Self::Pause | Self::Reboot | Self::PowerCut | Self::Wipe)
            }
            // Any other fault would explain why the cluster does not return.
            (_, Self::DamagedLogs) => false,
            // Any other fault would explain a lost lock.
            (first, second) if first.strikes_clients() != second.strikes_clients() => false,
            (first, Self::StaggeredShutdown) => !first.stops_servers(),
            (first, second) => first != second && first != Self::StaggeredShutdown,
        }
    }
}

/// Selects one of the forms of a [`Kind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Severity {
    Mild,
    Medium,
    Harsh,
}

impl Severity {
    pub(crate) fn of<T: Copy>(self, forms: [T; 3]) -> T {
        forms[self as usize]
    }
}

#[derive(Debug)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    pub(crate) severity: Severity,
    /// Machines, counted from the one that is the primary when the round begins.
    pub(crate) targets: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct Round {
    /// The time without a fault before this round.
    pub(crate) quiet: Duration,
    pub(crate) faults: Vec<Fault>,
    /// The faults last at least this long.
    pub(crate) hold: Duration,
}

pub(crate) struct Schedule {
    random: StdRng,
    nodes: usize,
    kinds: Vec<Kind>,
    deck: Vec<Kind>,
    drawn: usize,
}

impl Schedule {
    pub(crate) fn new(seed: u64, nodes: usize, kinds: &[Kind]) -> Self {
        // A cluster can be upgraded only once.
        let (deck, kinds) = kinds.iter().partition(|kind| **kind == Kind::Upgrade);
        Self { random: StdRng::seed_from_u64(seed), nodes, kinds, deck, drawn: 0 }
    }

    /// Draws a fault that strikes the first few of `machines`.
    fn fault(&mut self, kind: Kind, machines: &[usize], may_strike_all: bool) -> Fault {
        let severity = [Severity::Mild, Severity::Medium, Severity::Harsh][self.random.random_range(0..3)];
        let strikes_all = may_strike_all && self.random.random_bool(0.4);
        let count = match kind {
            Kind::Upgrade | Kind::TightDisk | Kind::StaggeredShutdown | Kind::DamagedLogs => self.nodes,
            Kind::RotateCa | Kind::Mode | Kind::DnsSlow | Kind::DnsDown | Kind::Burst | Kind::Growth => 0,
            Kind::RollingRestart | Kind::Suspend | Kind::CpuQuota => self.nodes,
            Kind::FarApart | Kind::SlowSyncs | Kind::ShortPauses => self.nodes,
            Kind::SlowSnapshot | Kind::SlowBackup | Kind::MassDelete => 0,
            Kind::Copy => 1,
            // The primary must stay, so that a hand-over shows.
            Kind::Refill => return Fault { kind, severity, targets: vec![1] },
            _ if kind.strikes_clients() => 0,
            Kind::DnsLate if severity == Severity::Harsh => 2,
            Kind::FullDisk | Kind::SlowDisk | Kind::Kill | Kind::Reboot | Kind::PowerCut if strikes_all => {
                self.nodes
            }
            _ => self.random.random_range(1..=self.nodes / 2),
        };
        Fault { kind, severity, targets: machines[..count].to_vec() }
    }

    fn partner(&mut self, first: Kind, needs_failover: bool) -> Option<Kind> {
        if needs_failover {
            let mut stops = vec![Kind::Kill, Kind::Pause, Kind::Reboot, Kind::PowerCut];
            if first.is_weather() {
                stops.push(Kind::Wipe);
            }
            stops.retain(|kind| self.kinds.contains(kind) && first.goes_with(*kind));
            return stops.choose(&mut self.random).copied();
        }
        self.deck.pop_if(|second| first.goes_with(*second) && self.random.random_bool(0.4))
    }
}

impl Iterator for Schedule {
    type Item = Round;

    fn next(&mut self) -> Option<Round> {
        if self.deck.is_empty() {
            self.deck.clone_from(&self.kinds);
            self.deck.shuffle(&mut self.random);
        }
        let first = self.deck.pop()?;
        // Open connections need no DNS, and a sitting primary survives weather that an election may not.
        let needs_failover = matches!(first, Kind::DnsSlow | Kind::DnsDown)
            || first.is_weather() && self.random.random_bool(0.6);
        let second = self.partner(first, needs_failover);
        let mut machines = Vec::from_iter(0..self.nodes);
        let keeps_primary_first = needs_failover || self.random.random_bool(0.4);
        machines[usize::from(keeps_primary_first)..].shuffle(&mut self.random);

        // A server can be stopped only once.
        let both_stop = first.stops_servers() && second.is_some_and(Kind::stops_servers);
        // The limit for a commit allows for weather, or for a restart of all machines, but not for both.
        let may_strike_all = !both_stop && !first.is_weather() && !second.is_some_and(Kind::is_weather);
        let mut faults = vec![self.fault(first, &machines, may_strike_all)];
        if both_stop || self.random.random_bool(0.5) {
            machines.rotate_left(faults[0].targets.len());
        }
        faults.extend(second.map(|kind| self.fault(kind, &machines, may_strike_all && !needs_failover)));
        faults.sort_by_key(|fault| fault.kind);
        let [quiet, hold] =
            [2_000..5_000, 3_000..12_000].map(|ms| Duration::from_millis(self.random.random_range(ms)));
        // A restart hides a leak, so the last 40 of each 100 draws end no server.
        faults.retain(|fault| self.drawn % 100 < 60 || !fault.kind.may_end_servers());
        self.drawn += 1;
        if faults.is_empty() { self.next() } else { Some(Round { quiet, faults, hold }) }
    }
}
