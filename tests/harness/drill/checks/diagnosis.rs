//! Status, doctor and metrics each name what is broken, and are clean afterwards.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::cluster::DetailedStatus;
use quorate_api::doctor::{Finding, Findings};
use quorate_api::paths::{METRICS, STATUS};
use quorate_api::status::OwnStatus;
use quorate_harness::within;

use super::{SETTLE_LIMIT, get};
use crate::schedule::{Kind, Severity};
use crate::site::Site;
use crate::timeline::OPEN;

const NAMING_LIMIT: Duration = Duration::from_secs(20);

/// What must show about a machine.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Symptom {
    Unreachable,
    FullDisk,
    HungDisk,
    /// With the number of slow syncs before the fault.
    SlowDisk(Option<f64>),
    BadLink,
    Dns,
    Clock,
}

/// What an operator sees on the machine `observer`.
#[derive(Default)]
pub(super) struct Sight {
    pub(super) observer: String,
    pub(super) status: DetailedStatus,
    pub(super) findings: Vec<Finding>,
    /// The scrapes of the servers that answer.
    pub(super) metrics: BTreeMap<String, String>,
}

impl Sight {
    async fn of(site: &Site, observer: &str) -> Result<Self, String> {
        let run = site.cluster.admin(observer, "doctor --json").await;
        // An error is JSON too.
        let found = serde_json::from_str(&run.stdout)
            .ok()
            .filter(|it: &Findings| it.findings.is_empty() == (run.code == 0));
        let mut findings = found.ok_or(format!("the doctor fails on {observer}: {}", run.text()))?.findings;
        findings.retain(|finding| !(site.is_buggy && finding.code == "skipped_calls"));
        let scrapes = join_all(site.reachable().into_iter().map(async |name| {
            let url = site.cluster.url(&name) + METRICS;
            Some((name, site.http().ok(&url).await.ok()?))
        }));
        let (status, scrapes) = tokio::join!(site.cluster.server(observer).status(), scrapes);
        let metrics = scrapes.into_iter().flatten().collect();
        Ok(Self { observer: observer.to_owned(), status: status?, findings, metrics })
    }

    fn metric(&self, machine: &str, series: &str) -> Option<f64> {
        self.metrics.get(machine)?.split_once(&format!("\nquorate_{series} "))?.1.lines().next()?.parse().ok()
    }

    fn slow_syncs(&self, machine: &str) -> Option<f64> {
        let syncs = |series| self.metric(machine, &format!("log_sync_duration_seconds_{series}"));
        Some(syncs("count")? - syncs("bucket{le=\"0.05\"}")?)
    }

    /// Returns whether status, doctor and metrics show the symptom. The status measures neither disks
    /// nor links.
    pub(super) fn shows(&self, symptom: Symptom, machine: &str) -> [bool; 3] {
        let member = self.status.servers.iter().find(|member| member.name == machine);
        let is_unsettled = self.status.settled == Some(false);
        let found =
            |code: &str| self.findings.iter().any(|it| it.code == code && it.to_string().contains(machine));
        let link =
            |from: &str, series: &str| self.metric(from, &format!("peer_{series}{{peer=\"{machine}\"}}"));
        let any_link = |series, is_bad: fn(f64) -> bool| {
            self.metrics.keys().filter_map(|from| link(from, series)).any(is_bad)
        };
        let is_unready = is_unsettled && member.is_some_and(|it| it.ready == Some(false));
        let (is_lost, is_down) =
            (found("unreachable") || found("no_primary"), any_link("up", |up| up == 0.0));
        let own = |series| self.metric(machine, series);
        // A full or hung disk may keep the server from running.
        match if self.metrics.contains_key(machine) { symptom } else { Symptom::Unreachable } {
            Symptom::Unreachable => [is_unready, is_lost, is_down],
            Symptom::FullDisk => [
                is_unready || is_unsettled && member.is_some_and(|it| it.disk_low == Some(true)),
                found("low_resources"),
                own("disk_low") == Some(1.0),
            ],
            Symptom::HungDisk => [is_unready, found("slow_disk"), own("ready") == Some(0.0)],
            Symptom::SlowDisk(before) => [true, found("slow_disk"), self.slow_syncs(machine) != before],
            // The cluster tolerates these round trips, so they are no finding of the doctor.
            Symptom::BadLink => [true, true, is_down || any_link("round_trip_seconds", |time| time > 0.03)],
            Symptom::Clock => [true, found("clock_offset"), true],
            Symptom::Dns => {
                [!self.status.unresolved.is_empty(), found("dns"), own("unresolved_members") > Some(0.0)]
            }
        }
    }

    /// Returns whether status, doctor and metrics show a healthy cluster.
    pub(super) fn is_clean(&self, machine: &str) -> [bool; 3] {
        let tolerated = (self.status.servers.len() / 2) as f64;
        let health = [("ready", 1.0), ("settled", 1.0), ("failures_tolerated", tolerated)];
        let alarms = ["disk_low", "state_differs", "absent_servers", "unresolved_members"];
        [
            self.status.settled == Some(true)
                && self.status.absent.is_empty()
                && self.status.unresolved.is_empty(),
            self.findings.is_empty(),
            health.iter().all(|(series, value)| self.metric(machine, series) == Some(*value))
                && alarms.iter().all(|series| self.metric(machine, series) <= Some(0.0)),
        ]
    }

    fn require(&self, verdicts: [bool; 3], what: &str) -> Result<(), String> {
        let tools = ["status", "doctor", "metrics"].into_iter().zip(verdicts);
        let wrong = Vec::from_iter(tools.filter(|(_, is_right)| !is_right).map(|(tool, _)| tool));
        if wrong.is_empty() {
            return Ok(());
        }
        let describe = |it: &Finding| format!("\n{}: {} {:?}", it.code, it.title, it.evidence);
        let (wrong, findings) = (wrong.join(" and "), String::from_iter(self.findings.iter().map(describe)));
        let Self { observer, status, .. } = self;
        Err(format!("{wrong} should show {what}. {observer} misses {:?}{findings}", status.missing))
    }
}

#[derive(Default)]
pub(super) struct Diagnosis {
    last_clean: RefCell<Sight>,
}

impl Diagnosis {
    pub(super) async fn names_faults(&self, site: &Site) -> Result<(), String> {
        within(NAMING_LIMIT, async || {
            let symptoms = self.symptoms(site);
            let Some(observer) = observer(site).await.filter(|_| !symptoms.is_empty()) else { return Ok(()) };
            let sight = Sight::of(site, &observer).await?;
            symptoms.iter().try_for_each(|(symptom, machine)| {
                sight.require(sight.shows(*symptom, machine), &format!("{symptom:?} for {machine}"))
            })
        })
        .await
    }

    /// The machines take turns as the observer.
    pub(super) async fn is_clean(&self, site: &Site) -> Result<(), String> {
        let names = site.cluster.names();
        let observer =
            names.iter().find(|name| **name > self.last_clean.borrow().observer).unwrap_or(&names[0]);
        within(SETTLE_LIMIT, async || {
            let sight = Sight::of(site, observer).await?;
            names
                .iter()
                .try_for_each(|name| sight.require(sight.is_clean(name), &format!("no fault on {name}")))?;
            self.last_clean.replace(sight);
            Ok(())
        })
        .await
    }

    /// One cause gives one finding, so a machine that has failed shows no milder symptom.
    fn symptoms(&self, site: &Site) -> Vec<(Symptom, String)> {
        let (names, reachable, record) = (site.cluster.names(), site.reachable(), site.timeline.record());
        let open = Vec::from_iter(record.spans.iter().filter(|span| span.end == OPEN));
        let find = |kind, name: &String| open.iter().find(|it| it.kind == kind && it.machines.contains(name));
        let failed = |name: &String| match (find(Kind::FullDisk, name), find(Kind::SlowLink, name)) {
            _ if !reachable.contains(name) => Some(Symptom::Unreachable),
            (Some(_), Some(link)) if link.severity == Severity::Harsh => Some(Symptom::BadLink),
            (full, _) => full.map(|_| Symptom::FullDisk),
        };
        let mut symptoms =
            Vec::from_iter(names.iter().filter_map(|name| Some((failed(name)?, name.clone()))));
        // A disk is slow only if it gets writes, and a link or a name needs a working peer.
        let has_majority = symptoms.len() * 2 < names.len();
        for name in names.iter().filter(|name| has_majority && failed(name).is_none()) {
            let has_bad_link = open.iter().any(|it| match (it.kind, it.severity) {
                (Kind::Partition, Severity::Mild) => {
                    it.machines.contains(name) || it.far_ends(&names) == [name]
                }
                (Kind::SlowLink, Severity::Harsh) => it.machines.contains(name),
                _ => false,
            });
            for span in open.iter().filter(|span| span.machines.is_empty() || span.machines.contains(name)) {
                let symptom = match (span.kind, span.severity) {
                    (Kind::SlowDisk | Kind::DnsSlow | Kind::DnsDown, _) if has_bad_link => Symptom::BadLink,
                    (Kind::SlowDisk, Severity::Harsh) => Symptom::HungDisk,
                    (Kind::SlowDisk, _) => Symptom::SlowDisk(self.last_clean.borrow().slow_syncs(name)),
                    (Kind::SlowLink | Kind::Partition, _) if open.len() == 1 => Symptom::BadLink,
                    (Kind::DnsSlow | Kind::DnsDown, _) => Symptom::Dns,
                    (Kind::ClockStep, _) => Symptom::Clock,
                    _ => continue,
                };
                symptoms.push((symptom, name.clone()));
            }
        }
        symptoms
    }
}

pub(super) async fn finds_nothing(site: &Site) -> Result<(), String> {
    let sight = Sight::of(site, "S1").await?;
    sight.require([true, sight.findings.is_empty(), true], "no fault")
}

/// Returns a healthy machine, or else the one with the fewest faults whose server still answers.
async fn observer(site: &Site) -> Option<String> {
    let (mut names, now) = (site.reachable(), site.timeline.now());
    // A single cut link leads to the first machine, which then cannot see the faults at its other end.
    names.reverse();
    let faults = |name: &str| site.timeline.record().failures_at(now).filter(|it| it.machine == name).count();
    names.sort_by_key(|name| faults(name));
    for name in names {
        if site.healthy().contains(&name) || get::<OwnStatus>(site, &name, STATUS).await.is_ok() {
            return Some(name);
        }
    }
    None
}
