//! Injects and heals the faults of a round, and records which machines they make unhealthy.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_harness::disk::flip_bit;
use quorate_harness::dns::{Answers, Dns};
use quorate_harness::net::Congestion;
use quorate_harness::{Cluster, POLL, Server, Signal, process};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::sleep;

use crate::ballast::{Ballast, Filling};
use crate::damage;
use crate::operator::{self, Operator};
use crate::plan::Plan;
use crate::schedule::{Fault, Kind, LONGEST_PAUSE, Round, Severity};
use crate::site::{HOLDER_TTL, Site};
use crate::timeline::{OPEN, Span, Trouble};
use crate::weather::Pauses;

/// The manager has then acted on a dead voter, and each server has looked up all names.
const HOUSEKEEPING: Duration = Duration::from_secs(11);
/// The book's minimum between the two steps of a rotation.
const ROTATION: Duration = Duration::from_secs(120);
/// In `short-pauses`, each server stops once in this time, unless five pauses take longer.
const PAUSE_PERIOD: Duration = Duration::from_secs(4);
/// The free space at the start of `tight-disk`. The tables can outgrow the default reserve in it.
const TIGHT: [u64; 3] = [500 << 20, 600 << 20, 800 << 20];

pub(crate) struct Nemesis<'a> {
    site: &'a Site,
    cluster: &'a Cluster,
    operator: Operator<'a>,
    /// The free bytes at the start of `tight-disk`, for each severity.
    tight: [u64; 3],
    /// The free bytes at which each full disk is kept.
    full: RefCell<BTreeMap<String, u64>>,
    congested: RefCell<Vec<Congestion>>,
    pauses: RefCell<Option<Pauses>>,
    /// The node that runs on a copy of a disk.
    copy: RefCell<Option<Server>>,
    is_passive: Cell<bool>,
    /// When the rotation that has begun can be finished.
    rotation: Cell<Option<Duration>>,
    /// Chooses the bits of `damaged-logs`.
    random: RefCell<StdRng>,
}

impl<'a> Nemesis<'a> {
    pub(crate) fn new(site: &'a Site, plan: &Plan) -> Self {
        let tight = plan.tight_disk.map_or(TIGHT, |mib| [u64::from(mib) << 20; 3]);
        let (full, congested, pauses, copy, is_passive, rotation) = Default::default();
        let (cluster, operator) = (&site.cluster, Operator::new(site));
        let random = RefCell::new(StdRng::seed_from_u64(plan.seed));
        Self { site, cluster, operator, tight, full, congested, pauses, copy, is_passive, rotation, random }
    }

    /// Keeps full disks full, and nodes running. Never returns.
    pub(crate) async fn tend(&self) {
        let mut last = Duration::ZERO;
        loop {
            self.full.borrow().iter().for_each(|(name, left)| self.cluster.disk(name).leave(*left));
            self.operator.restart_exited(std::mem::replace(&mut last, self.site.timeline.now())).await;
            sleep(POLL).await;
        }
    }

    /// The earliest time at which `round` can begin.
    pub(crate) fn due(&self, round: &Round) -> Duration {
        let rotates = round.faults.iter().any(|fault| fault.kind == Kind::RotateCa);
        let rotation = self.rotation.get().filter(|_| rotates).unwrap_or_default();
        rotation.max(self.site.timeline.now() + round.quiet)
    }

    /// Holds the round's faults at least until `check` returns, and then heals them.
    pub(crate) async fn play(&self, round: &Round, check: impl Future<Output = ()>) {
        let (timeline, names) = (&self.site.timeline, self.cluster.names());
        let first = self.cluster.server("S1");
        let status = first.until_status("there is a primary", |status| status.primary.is_some()).await;
        let primary = names.iter().position(|name| status.primary.as_ref() == Some(name)).expect("a node");
        let mut spans = Vec::new();
        for &Fault { kind, severity, ref targets } in &round.faults {
            let machines = Vec::from_iter(targets.iter().map(|n| names[(primary + n) % names.len()].clone()));
            let span = Span { kind, severity, machines, begin: timeline.now(), end: OPEN };
            timeline.say(format!("{span}{} (primary: {})", self.form(&span), names[primary]));
            timeline.record().spans.push(span.clone());
            self.inject(&span).await;
            spans.push(span);
        }
        // A lease that is no longer renewed must end before the next fault can explain that.
        let strikes_clients = spans.iter().any(|span| span.kind.strikes_clients());
        tokio::join!(check, sleep(if strikes_clients { HOLDER_TTL } else { round.hold }));
        // Machines return while the other fault still holds, but a join needs a working cluster.
        // Weather leaves it working.
        spans.sort_by_key(|span| (!span.kind.is_weather(), span.kind != Kind::Wipe));
        while let Some(span) = spans.pop() {
            self.heal(&span).await;
            timeline.healed(span.kind);
            if !spans.is_empty() {
                sleep(round.quiet).await;
            }
        }
    }

    fn form(&self, span: &Span) -> &'static str {
        match span.kind {
            Kind::RotateCa if self.rotation.get().is_some() => " --finish",
            Kind::Mode if self.is_passive.get() => " active",
            Kind::Mode => " passive",
            Kind::RestartProxy => span.severity.of([", 0.3 s", ", 0.6 s", ", 1 s"]),
            Kind::DnsLate => span.severity.of([", new address", ", new address", ", swapped addresses"]),
            Kind::Partition => span.severity.of([", one link", ", one direction", ", both directions"]),
            Kind::SlowLink => span.severity.of([", 12 Mbit/s", ", 6 Mbit/s", ", 2 Mbit/s"]),
            Kind::FarApart | Kind::FarMember => span.severity.of([", 120 ms", ", 250 ms", ", 600 ms"]),
            Kind::SlowSyncs => span.severity.of([", 200 ms", ", 300 ms", ", 500 ms"]),
            Kind::ShortPauses => span.severity.of([", 400 ms", ", 600 ms", ", 800 ms"]),
            Kind::FullDisk => span.severity.of([", below the reserve", ", 512 KiB left", ", no space"]),
            Kind::SlowDisk => span.severity.of([", 60 ms", ", 400 ms", ", hung"]),
            Kind::ClockStep => span.severity.of([", 2 s", ", 5 s", ", 15 s"]),
            Kind::Growth => span.severity.of([", counters", ", texts", ", texts"]),
            Kind::Kill => span.severity.of([", only the server", "", ""]),
            Kind::DamagedLogs => span.severity.of([", SIGTERM", ", SIGKILL", ", SIGKILL, newest batches"]),
            _ => "",
        }
    }

    async fn inject(&self, span: &Span) {
        let (Self { site, cluster, operator, .. }, &Span { kind, severity, ref machines, .. }) = (self, span);
        let fail = |trouble, action: &dyn Fn(&str)| {
            machines.iter().for_each(|name| site.timeline.failed(kind, name, trouble));
            machines.iter().for_each(|name| action(name));
        };
        match kind {
            Kind::Upgrade => operator.upgrade(machines).await,
            Kind::RotateCa => {
                site.must(&format!("cluster ca rotate{}", self.form(span))).await;
                if self.rotation.take().is_none() {
                    self.rotation.set(Some(site.timeline.now() + ROTATION));
                    site.distribute_ca();
                    site.replace_secret().await;
                }
            }
            Kind::Mode => {
                site.must(&format!("cluster set mode{}", self.form(span))).await;
                self.is_passive.update(|is_passive| !is_passive);
            }
            Kind::RotateToken => {
                site.issue_token("rotate holder --grace 1s").await;
                sleep(HOLDER_TTL / 2).await;
                site.issue_token("rotate holder").await;
            }
            Kind::RestartProxy => {
                for (runs, millis) in [(false, severity.of([300, 600, 1_000])), (true, 1_500)].repeat(3) {
                    site.run_proxy(runs).await;
                    sleep(Duration::from_millis(millis)).await;
                }
            }
            Kind::DnsSlow => self.dns().answer(Answers::Slowly),
            Kind::DnsDown => self.dns().answer(Answers::Never),
            Kind::DnsLate => {
                let number = |name: &str| cluster.net().number(cluster.machine(name));
                let both = machines.iter().fold(0, |bits, name| bits ^ number(name));
                // XOR toggles between two ranges of addresses, or between those of two machines.
                let change = severity.of([64, 64, both]);
                let readdress =
                    |name: &str| cluster.net().readdress(cluster.machine(name), number(name) ^ change);
                fail(Trouble::Away, &readdress);
            }
            Kind::Partition => {
                let trouble = severity.of([Trouble::Degraded, Trouble::Away, Trouble::Away]);
                fail(trouble, &|name| self.partition(span, name, true));
            }
            Kind::SlowLink => {
                let congest =
                    |name: &str| cluster.net().congest(cluster.machine(name), severity.of([12, 6, 2]));
                fail(Trouble::Degraded, &|name| self.congested.borrow_mut().push(congest(name)));
            }
            Kind::FarApart | Kind::FarMember => {
                self.set_round_trip(machines, Some(Duration::from_millis(severity.of([120, 250, 600]))));
                sleep(HOUSEKEEPING).await;
            }
            Kind::SlowSyncs => {
                let delay = Duration::from_millis(severity.of([200, 300, 500]));
                machines.iter().for_each(|name| cluster.delay_syncs(name, delay));
                sleep(HOUSEKEEPING).await;
            }
            Kind::ShortPauses => {
                let stopped = Duration::from_millis(severity.of([400, 600, 800]));
                let running = (PAUSE_PERIOD / machines.len() as u32).saturating_sub(stopped).max(stopped / 2);
                let servers = machines.iter().map(|name| cluster.server(name).server_pids()).collect();
                self.pauses.replace(Some(Pauses::of(servers, [stopped, running])));
                sleep(LONGEST_PAUSE).await;
            }
            Kind::FullDisk => {
                // With 512 KiB, a large write fails, and a small one after it succeeds.
                let left = severity.of([100 << 20, 512 << 10, 0]);
                self.write_large_values().await;
                fail(Trouble::DiskFull, &|name| cluster.disk(name).leave(left));
                self.full.replace(machines.iter().map(|name| (name.clone(), left)).collect());
                sleep(HOUSEKEEPING).await;
            }
            Kind::SlowDisk => {
                let delay = Duration::from_millis(severity.of([60, 400, 3_600_000]));
                fail(Trouble::Degraded, &|name| cluster.delay_syncs(name, delay));
            }
            Kind::Burst => self.ballast().burst(site).await,
            Kind::Growth => self.judge("out of memory", self.ballast().grow(site, filling(span)).await),
            Kind::TightDisk => {
                fail(Trouble::DiskTight, &|name| cluster.disk(name).leave(severity.of(self.tight)));
                self.judge("out of disk", self.ballast().grow(site, filling(span)).await);
            }
            Kind::SlowReads => {
                fail(Trouble::Degraded, &|name| cluster.delay_reads(name, Duration::from_millis(700)));
                Ballast::read_disks(site).await;
                sleep(LONGEST_PAUSE).await;
            }
            Kind::FlippedBit => {
                fail(Trouble::Damaged, &|name| flip_bits(&cluster.server(name).data.join("state/values")));
                sleep(HOUSEKEEPING).await;
            }
            Kind::WrongMtu => {
                fail(Trouble::Degraded, &|name| {
                    cluster.net().drop_large_packets(cluster.machine(name), true)
                });
            }
            Kind::ClockStep => {
                let ahead = Duration::from_secs(severity.of([2, 5, 15]));
                machines.iter().for_each(|name| cluster.advance_clock(name, ahead));
            }
            Kind::Copy => {
                self.copy.replace(Some(operator.start_copy(&machines[0]).await));
                sleep(HOUSEKEEPING).await;
            }
            Kind::SlowSnapshot
            | Kind::SlowBackup
            | Kind::Refill
            | Kind::RollingRestart
            | Kind::MassDelete
            | Kind::Suspend
            | Kind::CpuQuota => site.calm.as_ref().expect("a calm drill").perform(site, operator, span).await,
            Kind::Kill if severity == Severity::Mild => fail(Trouble::Degraded, &|name| {
                // A full disk may have stopped it already.
                for pid in cluster.server(name).server_pids() {
                    process::kill(Signal::KILL, pid);
                }
            }),
            Kind::Kill => fail(Trouble::Away, &|name| cluster.kill9(operator.keep_down(name))),
            Kind::Wipe => fail(Trouble::Away, &|name| cluster.wipe(operator.keep_down(name))),
            Kind::Pause => fail(Trouble::Away, &|name| cluster.pause(operator.keep_down(name))),
            Kind::PowerCut => {
                fail(Trouble::Away, &|_| ());
                cluster.power_off(&Vec::from_iter(machines.iter().map(|name| operator.keep_down(name))));
            }
            Kind::Reboot => {
                join_all(machines.iter().map(|name| operator.stop(kind, name))).await;
                machines.iter().for_each(|name| cluster.plug(name, false));
            }
            Kind::DamagedLogs => {
                if severity == Severity::Mild {
                    join_all(machines.iter().map(|name| operator.stop(kind, name))).await;
                } else {
                    fail(Trouble::Away, &|name| _ = operator.keep_down(name));
                    cluster.kill9_all();
                }
                damage::flip_logs(
                    site,
                    machines,
                    severity.of([0.5, 0.5, 1.0]),
                    &mut self.random.borrow_mut(),
                );
            }
            Kind::StaggeredShutdown => {
                let minority = machines.len() / 2;
                for (n, name) in machines.iter().enumerate() {
                    operator.stop(kind, name).await;
                    sleep(if n < minority { HOUSEKEEPING } else { Duration::from_secs(1) }).await;
                }
                machines[..=minority].iter().for_each(|name| operator.start(kind, name));
            }
        }
    }

    async fn heal(&self, span: &Span) {
        let (Self { cluster, operator, .. }, &Span { kind, ref machines, .. }) = (self, span);
        if kind == Kind::DamagedLogs {
            return operator.restore_service(machines).await;
        }
        if kind == Kind::TightDisk {
            self.judge("out of disk", self.ballast().shrink(self.site, filling(span)).await);
        }
        for name in machines {
            match kind {
                Kind::DnsLate => self.dns().set(name, &cluster.net().host(cluster.machine(name))),
                Kind::Partition => self.partition(span, name, false),
                Kind::SlowLink => self.congested.borrow_mut().clear(),
                Kind::FarApart | Kind::FarMember | Kind::ShortPauses => {}
                Kind::SlowDisk | Kind::SlowSyncs => cluster.delay_syncs(name, Duration::ZERO),
                Kind::FullDisk | Kind::TightDisk => {
                    self.full.borrow_mut().remove(name);
                    cluster.disk(name).empty();
                }
                Kind::SlowReads => cluster.delay_reads(name, Duration::ZERO),
                Kind::WrongMtu => cluster.net().drop_large_packets(cluster.machine(name), false),
                Kind::ClockStep => cluster.advance_clock(name, Duration::ZERO),
                Kind::Copy => self.copy.take().into_iter().for_each(operator::remove_copy),
                // The server may not have read a damaged value yet.
                Kind::FlippedBit => {
                    cluster.wipe(operator.keep_down(name));
                    operator.rejoin(name).await;
                }
                Kind::Wipe => operator.rejoin(name).await,
                _ => operator.start(kind, name),
            }
        }
        match kind {
            Kind::DnsSlow | Kind::DnsDown => self.dns().answer(Answers::Promptly),
            Kind::FarApart | Kind::FarMember => self.set_round_trip(machines, None),
            Kind::ShortPauses => drop(self.pauses.take()),
            Kind::DnsLate => {
                self.site.reload_proxy();
                sleep(HOUSEKEEPING).await;
            }
            Kind::Growth => {
                self.judge("out of memory", self.ballast().shrink(self.site, filling(span)).await)
            }
            _ => {}
        }
    }

    /// Writes large values, so that the next flush needs new blocks. The other fault may prevent that.
    async fn write_large_values(&self) {
        let client = self.site.client().timeout(Duration::from_secs(3)).build().expect("a client");
        let text = "x".repeat(250_000);
        join_all((0..8).map(async |n| client.register(format!("burst/{n}")).set(&text).await)).await;
    }

    fn judge(&self, rule: &'static str, outcome: Result<(), String>) {
        outcome.unwrap_or_else(|detail| self.site.timeline.violation(rule, detail));
    }

    fn ballast(&self) -> &Ballast {
        self.site.ballast.as_ref().expect("a hard drill")
    }

    fn dns(&self) -> &Dns {
        self.site.dns.as_ref().expect("a name server")
    }

    fn set_round_trip(&self, machines: &[String], round_trip: Option<Duration>) {
        let detour = self.site.detour.as_ref().expect("a TAP device");
        let far = Vec::from_iter(machines.iter().map(|name| self.cluster.machine(name)));
        detour.set(self.cluster.net(), &far, round_trip);
    }

    fn partition(&self, span: &Span, name: &str, cut: bool) {
        for other in span.far_ends(&self.cluster.names()) {
            self.cluster.mute(other, name, cut);
            if span.severity != Severity::Medium {
                self.cluster.mute(name, other, cut);
            }
        }
    }
}

fn filling(span: &Span) -> Filling {
    match (span.kind, span.severity) {
        (Kind::Growth, Severity::Mild) => Filling::Counters,
        _ => Filling::Texts,
    }
}

/// Flips one bit in each 64 KiB of a file.
fn flip_bits(path: &Path) {
    for at in (0..path.metadata().expect("a length").len()).step_by(64 << 10) {
        flip_bit(path, at, 0);
    }
}
