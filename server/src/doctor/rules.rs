//! Judges the facts about a running cluster. Each rule returns the evidence for one finding.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_api::checkup::{Checkup, Report};
use quorate_api::cluster::MEMORY_FULL;
use quorate_api::doctor::{Finding, Severity};
use quorate_api::panics::PanicCount;
use quorate_api::status::{Role, ServerState};
use quorate_api::version::ClusterVersion;
use quorate_cluster::node::Timing;
use quorate_machine::versions::{FIRST_RELEASE, OLDEST_SERVED};
use quorate_policy::hashes::{DIFFER, disagreement, first_difference};
use quorate_policy::health::Cause;
use quorate_policy::quorum::majority;
use quorate_storage::ram;
use quorate_tls::HttpCertificate;

use super::commands::with_data;
use super::facts::{Facts, suspects};
use super::finding::{self, Kind, Observations};
use super::outage::{Outage, advise_dev};
use super::place::Place;
use crate::checkup::STATE_FULL;

/// The shortest session lasts a second.
const MAX_CLOCK_OFFSET_MS: u64 = 500;
const MAX_FSYNC_US: u64 = 50_000;
/// The log alone can grow by half of this.
const MIN_BYTES_ABOVE_RESERVE: u64 = 512 << 20;
const MIN_INODES: u64 = 1_000;
const MIN_DESCRIPTORS: u64 = 500;
const DAY_SECS: u64 = 24 * 3_600;
/// Servers renew their certificates ten days before the end.
const MIN_CERTIFICATE_SECS: u64 = 9 * DAY_SECS;
/// A scheduled backup is late after two intervals and this time.
const BACKUP_GRACE_MS: u64 = 60_000;
/// The archive gets a part at least once a minute, and is late after this time.
const ARCHIVE_LATE_MS: u64 = 150_000;
/// The share of a limit on the data from which the doctor warns.
const STATE_WARN_PERCENT: u64 = 80;

impl Facts {
    /// Applies all rules. Errors come first.
    pub fn findings(&self) -> Vec<Finding> {
        let (outage, full) = (Outage::of(self), self.full_disks());
        // On a full disk, the test of the disk and the renewal of the certificate fail too.
        let unless_full = |rule: fn(&Checkup) -> Option<String>| {
            self.each(|server| rule(server).filter(|_| !full.contains_key(&*server.name)))
        };
        let slow = unless_full(slow_disk);
        let (stuck, low): (Observations<'_>, _) = unless_full(low_resources)
            .into_iter()
            .partition(|(name, _)| self.may_lack_room_to_catch_up(name));
        let lacks_inodes =
            self.checkups().any(|server| server.inodes_free.is_some_and(|free| free < MIN_INODES));
        let columns = if lacks_inodes { " --output=avail,iavail" } else { "" };
        let free_space = |place: &Place<'_>| place.free_space(columns);
        // In cluster version 1, servers that differ only in the texts of refusals converge by themselves.
        let is_final = self.no_majority() && self.version.version >= FIRST_RELEASE;
        let hashes_differ = if is_final { finding::NO_MAJORITY } else { finding::HASHES_DIFFER };
        let is_needed = |servers: &Observations<'_>| {
            servers.keys().any(|name| self.votes(name))
                && !self.is_majority(|name| self.answers(name) && !servers.contains_key(name))
        };
        let full_disk = if is_needed(&full) { finding::NO_ROOM_TO_WRITE } else { finding::FULL_DISK };
        let no_room =
            if is_needed(&stuck) { finding::NO_ROOM_TO_COMMIT } else { finding::NO_ROOM_TO_CATCH_UP };

        let mut findings = outage.findings();
        findings.extend(self.with_commands(full_disk, &full, free_space));
        findings.extend(self.with_commands(no_room, &stuck, free_space));
        findings.extend(hashes_differ.given(self.hashes_differ()));
        findings.extend(finding::DAMAGED_TABLES.on(&self.each_report(|report| report.damage.clone())));
        findings.extend(not_served(self.version.version));
        findings.extend(self.dns(&outage));
        findings.extend(self.supervision(&outage));
        if self.has_quorum() {
            let is_faulty = |name: &str| {
                outage.includes(name) || [&full, &slow, &stuck].iter().any(|it| it.contains_key(name))
            };
            // Without a healthy majority, the other servers only wait for the faulty ones.
            let all_wait = !self.can_commit() && !self.is_majority(|name| !is_faulty(name));
            let is_explained = |name: &str| all_wait || is_faulty(name) || is_too_old(self.version.version);
            findings.extend(finding::NOT_READY.on(&self.not_ready(is_explained)));
        }
        if self.can_commit() {
            findings.extend(finding::STATE_FULL.given(self.missing(STATE_FULL)));
            let memory_full =
                if self.wastes_memory() { finding::MEMORY_WASTED } else { finding::MEMORY_FULL };
            findings.extend(memory_full.given(self.missing(MEMORY_FULL)));
            findings.extend(self.either(finding::REMOVED, finding::REMOVED_NODE).on(&self.removed(&outage)));
            findings.extend(self.redundancy(&outage, !findings.is_empty()));
        }
        let risks = [
            finding::BACKUP_DESTINATION.on(&unless_full(|server| server.backup_error.clone())),
            finding::CERTIFICATE.on(&unless_full(certificate)),
            finding::HTTP_CERTIFICATE.on(&self.each_report(http_certificate)),
            self.with_commands(finding::LOW_RESOURCES, &low, free_space),
            finding::SLOW_DISK.on(&slow),
            finding::UNHEALTHY.on(&self.each_report(reports_unhealthy)),
            finding::UNLISTED_MEMBER.on(&self.each_report(unlisted_members)),
            finding::WRONG_SECRET.on(&self.each_report(|report| report.secret_error.clone())),
            finding::NO_RESTORE.on(&self.each_report(no_restore)),
            self.unconfirmed_restore(),
            self.unconditional_writes(),
            self.clock_offsets(),
            finding::LOGGED_TIME_AHEAD.given(self.reports.iter().find_map(logged_time_ahead)),
            self.either(finding::TIMEOUTS, finding::TIMEOUTS_OF_NODES).given(self.timeouts()),
        ];
        findings.extend(risks.into_iter().flatten());
        if self.can_commit() && self.is_majority(|name| !full.contains_key(name)) {
            findings.extend(self.upkeep());
        }
        findings.sort_by_key(|finding| finding.severity != Severity::Error);
        if self.has_nodes() {
            findings.iter_mut().for_each(|finding| self.locate_commands(&mut finding.fix));
        }
        findings
    }

    /// Adds `--data` to the commands in a fix. The keys of a removed server permit no changes, so its
    /// operator must use another node.
    fn locate_commands(&self, fix: &mut String) {
        let is_removed = self.server.as_ref().is_some_and(|name| !self.is_member(name));
        if let Some(primary) =
            self.cluster.primary.as_ref().filter(|_| is_removed && fix.contains("`quorate "))
        {
            *fix = format!("{} (Run `quorate` on {primary}.)", with_data(fix, self.dir(primary)));
        } else if let Some(dir) = self.own_dir() {
            *fix = with_data(fix, dir);
        }
    }

    /// Finds the removed servers that still run, and that of the doctor's own machine.
    fn removed(&self, outage: &Outage<'_>) -> Observations<'_> {
        let own = self.server.iter().map(|name| (name, "it is the server of this machine"));
        let running = self.cluster.strays.iter().flatten().map(|name| (name, "it still runs"));
        let removed = own.chain(running).filter(|(name, _)| !self.is_member(name) && !outage.includes(name));
        removed.map(|(name, evidence)| (name.as_str(), evidence.to_owned())).collect()
    }

    /// Returns only what is wrong at this moment. This needs neither measurements nor versions.
    pub(crate) fn acute_findings(&self, health: &BTreeMap<String, BTreeSet<Cause>>) -> Vec<Finding> {
        let mut findings = self.findings();
        findings.retain(|found| found.code != finding::NO_BACKUP.code);
        let sick =
            health.iter().filter_map(|(name, causes)| Some((&**name, unhealthy(|it| causes.contains(&it))?)));
        findings.extend(finding::UNHEALTHY.on(&sick.collect()));
        findings
    }

    /// The findings whose fixes need a cluster that can write.
    fn upkeep(&self) -> impl Iterator<Item = Finding> {
        let can_back_up = self.checkups().all(|server| server.backup_error.is_none());
        let nearly_full =
            self.reports.iter().find_map(state_size).filter(|_| self.missing(STATE_FULL).is_none());
        let is_full = self.missing(MEMORY_FULL).is_some();
        let schedules = self.reports.iter().flat_map(|report| &report.schedule_errors);
        let findings = [
            finding::BACKUP_MISSING.on(&self.each_report(backup_missing)),
            finding::LOW_MEMORY.on(&self.each_report(low_memory)).filter(|_| !self.wastes_memory()),
            finding::DATA_MEMORY.on(&self.each_report(data_memory)).filter(|_| !is_full),
            finding::STATE_SIZE.given(nearly_full),
            finding::IDEMPOTENCY_KEYS.given(self.reports.iter().find_map(idempotency_keys)),
            finding::SHARED_NAMES.given(self.reports.iter().find_map(shared_names)),
            finding::MIXED_VERSIONS
                .given(self.mixed_versions())
                .filter(|_| !is_too_old(self.version.version)),
            finding::NOT_FINALIZED.given(self.not_finalized()),
            finding::NO_BACKUP.given(self.no_backup().filter(|_| can_back_up)),
            finding::ARCHIVE_OLD.given(self.old_archive()),
            skipped_calls(self.most_panics()),
            finding::STOPPED_SCHEDULE.given(schedules.map(|(name, error)| format!("{name}: {error}"))),
        ];
        findings.into_iter().flatten()
    }

    fn wastes_memory(&self) -> bool {
        self.reports.iter().any(|report| report.memory_is_wasted)
    }

    /// All servers count the same calls, but some may lag.
    fn most_panics(&self) -> &[PanicCount] {
        let total = |report: &&Report| report.panics.iter().map(|panics| panics.count).sum::<u64>();
        self.reports.iter().max_by_key(total).map_or(&[], |report| &report.panics)
    }

    fn either(&self, for_servers: Kind, for_nodes: Kind) -> Kind {
        if self.has_nodes() { for_nodes } else { for_servers }
    }

    /// Returns the finding, with a command for the data directory of each of its servers.
    fn with_commands(
        &self,
        kind: Kind,
        servers: &Observations<'_>,
        command: impl Fn(&Place<'_>) -> String,
    ) -> Option<Finding> {
        let mut finding = kind.on(servers)?;
        let places = servers.keys().map(|name| self.place(name));
        finding.commands.extend(places.map(|place| place.located(&command(&place))));
        Some(finding)
    }

    /// Replaces the advice if `quorate dev` runs detectors and a manager.
    fn for_dev(&self, mut finding: Finding) -> Finding {
        if let Some(processes) = self.dev.as_ref().filter(|all| all.iter().any(|process| !process.is_server))
        {
            advise_dev(&mut finding, processes);
        }
        finding
    }

    /// Applies a rule to each server.
    fn each(&self, rule: impl Fn(&Checkup) -> Option<String>) -> Observations<'_> {
        self.each_report(|report| rule(&report.checkup))
    }

    fn each_report(&self, rule: impl Fn(&Report) -> Option<String>) -> Observations<'_> {
        self.reports.iter().filter_map(|report| Some((&*report.checkup.name, rule(report)?))).collect()
    }

    fn hashes_differ(&self) -> impl Iterator<Item = String> {
        let now = self
            .servers()
            .filter_map(|server| Some((server.revision?, &*server.name, server.state_hash.clone()?)));
        let checkpoints = self.servers().filter_map(|server| {
            server.checkpoint.as_ref().map(|at| (at.revision, &*server.name, at.state_hash.clone()))
        });
        let known = self.servers().filter(|server| server.state == Some(ServerState::Differs));
        let reported = self.cluster.missing.iter().find(|missing| missing.starts_with(DIFFER)).cloned();
        let judged = self.reports.iter().find_map(|report| report.no_majority_at);
        let judged = judged.map(|number| format!("{DIFFER} at checkpoint {number}"));
        known
            .map(|server| format!("{} differs from the majority", server.name))
            .chain(first_difference(checkpoints).or(first_difference(now)).or(reported).or(judged))
    }

    /// Whether it is certain that no state hash has a majority.
    fn no_majority(&self) -> bool {
        let voters = &self.cluster.membership.voters;
        let states = self.servers().filter(|server| voters.contains(&server.name));
        let states: Vec<_> = states.filter_map(|it| it.revision.zip(it.state_hash.as_ref())).collect();
        let is_complete = states.len() == voters.len() && states.windows(2).all(|two| two[0].0 == two[1].0);
        let most = states.iter().map(|state| states.iter().filter(|other| *other == state).count()).max();
        is_complete && most.is_some_and(|most| most < majority(voters.len()))
            || self.reports.iter().any(|report| report.no_majority_at.is_some())
    }

    /// Finds servers that run, but cannot take part.
    fn not_ready(&self, is_explained: impl Fn(&str) -> bool) -> Observations<'_> {
        let members = self.cluster.servers.iter().filter(|member| member.state != Some(ServerState::Differs));
        let unready = members.filter_map(|member| Some((&*member.name, member.reason.clone()?)));
        let foreign = self.view().filter_map(|seen| {
            let cluster = self.foreign_cluster(&seen.name)?;
            Some((&*seen.name, format!("it belongs to another cluster: {cluster}")))
        });
        unready.chain(foreign).filter(|(name, _)| !is_explained(name)).collect()
    }

    /// Finds a lack of voters that stays when the failed machines return. Otherwise, reports a cluster that
    /// is not settled, unless another finding explains that.
    fn redundancy(&self, outage: &Outage<'_>, is_explained: bool) -> Option<Finding> {
        let (voters, returning) = (&self.cluster.membership.voters, outage.without_vote());
        if let ([first, second], 0) = (&voters[..], returning) {
            let evidence = format!("only {first} and {second} vote");
            return self.either(finding::TWO_VOTERS, finding::TWO_NODES).given([evidence]);
        }
        let target: usize =
            self.cluster.settings.get("target-size").and_then(|size| size.parse().ok()).unwrap_or(0);
        let evidence = if voters.len() + returning < target {
            vec![format!("{} of {target} servers vote", voters.len())]
        } else if target > 2
            && target.is_multiple_of(2)
            && self.servers().any(|it| it.role == Some(Role::Witness))
        {
            return finding::IDLE_WITNESS.given([format!("{target} data servers vote")]);
        } else if is_explained || self.cluster.settled == Some(true) {
            return None;
        } else if self.cluster.missing.is_empty() {
            vec!["a membership change is in progress".to_owned()]
        } else {
            self.cluster.missing.clone()
        };
        Some(self.for_dev(self.either(finding::NOT_SETTLED, finding::NOT_SETTLED_NODES).given(evidence)?))
    }

    /// Whether a follower is behind, with little disk space.
    fn may_lack_room_to_catch_up(&self, name: &str) -> bool {
        let is_tight =
            |it: &Checkup| it.disk_free.is_some_and(|free| free < it.disk_reserve + MIN_BYTES_ABOVE_RESERVE);
        let newest = self.servers().filter_map(|server| server.revision).max();
        self.has_quorum()
            && self.reason(name).is_some()
            && self.servers().any(|server| server.name == name && server.revision < newest)
            && self.checkups().any(|server| server.name == name && is_tight(server))
    }

    fn full_disks(&self) -> Observations<'_> {
        let reported = self.servers().filter(|server| server.disk_low == Some(true));
        let mut full: Observations<'_> = reported
            .map(|server| (&*server.name, "the free space is below the reserve".to_owned()))
            .collect();
        full.extend(self.each(|server| {
            let is_full = server.disk_free? < server.disk_reserve || server.inodes_free == Some(0);
            low_resources(server).filter(|_| is_full)
        }));
        full
    }

    fn missing(&self, entry: &str) -> Option<String> {
        self.cluster.missing.iter().find(|missing| *missing == entry).cloned()
    }

    /// Finds running servers whose names do not resolve. A container loses its name when it stops.
    fn dns(&self, outage: &Outage<'_>) -> Option<Finding> {
        let mut failed = Observations::new();
        for report in &self.reports {
            for (name, error) in report.dns_errors.iter().filter(|(name, _)| !outage.includes(name)) {
                failed.insert(name, format!("{} {error}", report.checkup.name));
            }
        }
        let is_broken = self.links().any(|(_, to)| failed.contains_key(&*to.name) && self.is_unresolved(to));
        let kind = if is_broken { finding::NO_ADDRESS } else { finding::CACHED_ADDRESS };
        kind.on(&failed)
    }

    fn clock_offsets(&self) -> Option<Finding> {
        let offsets = self.links().filter_map(|(from, to)| {
            let (ahead, uncertainty) = (u64::try_from(to.clock_offset_ms?).ok()?, to.round_trip_us? / 2_000);
            let evidence = format!("{} is {ahead} ms ahead of {}", to.name, from.name);
            (ahead > MAX_CLOCK_OFFSET_MS + uncertainty).then_some(([&*from.name, &*to.name], evidence))
        });
        let (pairs, evidence): (Vec<_>, Vec<_>) = offsets.unzip();
        finding::CLOCK_OFFSET.about(&suspects(&pairs), evidence)
    }

    fn timeouts(&self) -> impl Iterator<Item = String> {
        let short = self.links().filter_map(|(from, to)| {
            let round_trip = Duration::from_micros(to.round_trip_us?);
            let timeout = Timing::needed_for(round_trip, Duration::from_millis(from.election_timeout_ms))?;
            Some(format!(
                "a round trip from {} to {} takes {} ms, which needs --election-timeout {}ms",
                from.name,
                to.name,
                round_trip.as_millis(),
                timeout.as_millis(),
            ))
        });
        short.chain(disagreement(self.checkups().map(
            |Checkup { name, heartbeat_ms, election_timeout_ms, .. }| {
                (&**name, format!("--heartbeat {heartbeat_ms}ms --election-timeout {election_timeout_ms}ms"))
            },
        )))
    }

    fn mixed_versions(&self) -> impl Iterator<Item = String> {
        let ClusterVersion { servers, pending, obstacles, .. } = &self.version;
        let builds =
            disagreement(servers.iter().filter_map(|server| Some((&*server.name, server.build.clone()?))));
        // A server that does not answer is an obstacle too, but has its own finding.
        let all_answer = servers.iter().all(|server| server.build.is_some());
        builds.into_iter().chain(obstacles.iter().filter(move |_| all_answer && !pending.is_empty()).cloned())
    }

    fn not_finalized(&self) -> Option<String> {
        let ClusterVersion { version, pending, obstacles, .. } = &self.version;
        (*version >= OLDEST_SERVED && !pending.is_empty() && obstacles.is_empty())
            .then(|| format!("all servers support {}", pending.join(", ")))
    }

    /// Finds detectors and managers that are missing although their machines run.
    fn supervision(&self, outage: &Outage<'_>) -> Vec<Finding> {
        let mut unwatched = self.each(|server| {
            server.managers.is_none().then(|| {
                server.detector_error.clone().unwrap_or("it knows no global fault detector".to_owned())
            })
        });
        for server in self.servers().filter(|_| self.cluster.view.is_some()) {
            if self.viewed(&server.name).is_none_or(|seen| seen.lfd_silent) {
                unwatched.insert(&server.name, "no local fault detector reports on it".to_owned());
            }
        }
        let unmanaged = "no manager is connected to the global fault detector";
        if self.has_nodes() {
            // Only the manager beside the primary acts, and any server can become the primary.
            unwatched.extend(self.each(|server| (server.managers == Some(0)).then(|| unmanaged.to_owned())));
            unwatched.extend(self.cluster.primary.as_deref().zip(self.manager_error.clone()));
            if let (None, Some(own)) = (&self.cluster.view, &self.server) {
                unwatched.insert(own, "its global fault detector does not answer".to_owned());
            }
        }
        // A node announces its detectors only after its server has caught up.
        let is_joining = |name: &str| {
            self.has_nodes()
                && self.viewed(name).is_none()
                && !self.votes(name)
                && self.reason(name).is_some()
        };
        unwatched.retain(|name, _| !outage.includes(name) && !is_joining(name));
        if self.has_nodes() {
            return Vec::from_iter(self.with_commands(finding::NO_NODE, &unwatched, |place| place.start()));
        }
        let managers = self.checkups().filter_map(|server| server.managers).max();
        let no_manager = (managers == Some(0)).then(|| unmanaged.to_owned()).or(self.manager_error.clone());
        let findings = [finding::NO_DETECTOR.on(&unwatched), finding::NO_MANAGER.given(no_manager)];
        findings.into_iter().flatten().map(|finding| self.for_dev(finding)).collect()
    }

    fn unconditional_writes(&self) -> Option<Finding> {
        let location = self.reports.iter().find_map(|report| report.unconditional_writes_in.as_deref());
        finding::UNCONDITIONAL_WRITES
            .given(location.map(|it| format!("a second create has replaced an object in {it}")))
    }

    fn unconfirmed_restore(&self) -> Option<Finding> {
        let original = self.reports.iter().find_map(|report| report.unconfirmed_restore_of.as_deref())?;
        finding::UNCONFIRMED_RESTORE
            .about(&[original], [format!("it has the data and the tokens of cluster {original}")])
    }

    fn old_archive(&self) -> Option<String> {
        let age = self.reports.iter().filter_map(|report| report.archive_age_ms).min()?;
        (age > ARCHIVE_LATE_MS).then(|| format!("it ends {} minutes ago", age / 60_000))
    }

    fn no_backup(&self) -> Option<String> {
        let Some(age) = self.backups.age_ms else {
            return Some("this cluster has never written a backup".to_owned());
        };
        let limit = self.backups.every_ms.map_or(DAY_SECS * 1_000, |every| 2 * every + BACKUP_GRACE_MS);
        (age > limit).then(|| format!("the newest backup is {} minutes old", age / 60_000))
    }
}

fn certificate(server: &Checkup) -> Option<String> {
    let left = server.certificate_secs.filter(|left| *left < MIN_CERTIFICATE_SECS)?;
    Some(format!("{} hours are left", left / 3_600))
}

/// A location that cannot be written, or that lacks the newest backup, has its own finding.
fn no_restore(report: &Report) -> Option<String> {
    report
        .restore_error
        .clone()
        .filter(|_| report.checkup.backup_error.is_none() && report.backup_missing_in.is_none())
}

/// `version` is that of the cluster, or 0 if it is unknown.
fn is_too_old(version: u32) -> bool {
    (1..OLDEST_SERVED).contains(&version)
}

pub(crate) fn not_served(version: u32) -> Option<Finding> {
    finding::NOT_SERVED.given(is_too_old(version).then(|| format!("the cluster version is {version}")))
}

fn logged_time_ahead(report: &Report) -> Option<String> {
    let secs = report.logged_time_ahead_ms?.div_ceil(1_000);
    Some(format!("it is {secs} s ahead, and will be right in {} s", 2 * secs))
}

fn unlisted_members(report: &Report) -> Option<String> {
    (!report.unlisted_members.is_empty()).then(|| format!("it lacks {}", report.unlisted_members.join(", ")))
}

fn backup_missing(server: &Report) -> Option<String> {
    server.backup_missing_in.as_ref().map(|destination| format!("it is not in {destination}"))
}

fn http_certificate(server: &Report) -> Option<String> {
    let warning = HttpCertificate::WARNING.as_secs().cast_signed();
    match server.http_certificate_secs.filter(|left| *left < warning)? {
        left @ 1.. => Some(format!("it expires in {} hours", left / 3_600)),
        left => Some(format!("it expired {} hours ago", left / -3_600)),
    }
}

fn low_memory(server: &Report) -> Option<String> {
    usage(server.memory_bytes?, server.memory_limit_bytes?, ram::WARN_PERCENT)
}

fn data_memory(server: &Report) -> Option<String> {
    usage(server.data_memory_bytes?, server.data_memory_limit_bytes?, STATE_WARN_PERCENT)
}

fn state_size(server: &Report) -> Option<String> {
    usage(server.state_bytes?, server.state_limit_bytes?, STATE_WARN_PERCENT)
}

fn idempotency_keys(server: &Report) -> Option<String> {
    let share = server.idempotency_keys.as_ref()?;
    Some(format!("{}: {}", share.owner, usage(share.bytes, share.limit_bytes.max(1), STATE_WARN_PERCENT)?))
}

/// The finding for the callbacks of users' services that have failed.
pub(crate) fn skipped_calls(panics: &[PanicCount]) -> Option<Finding> {
    let evidence =
        |it: &PanicCount| format!("service {}, callback {}: {} skipped", it.service, it.callback, it.count);
    finding::SKIPPED_CALLS.given(panics.iter().map(evidence))
}

fn shared_names(server: &Report) -> Option<String> {
    let names = Vec::from_iter(server.shared_names.iter().map(|name| format!("{name:?}")));
    (!names.is_empty()).then(|| format!("the first of them: {}", names.join(", ")))
}

/// Describes the use of a limit, if it is at least `warn` percent.
fn usage(used: u64, limit: u64, warn: u64) -> Option<String> {
    let percent = used.saturating_mul(100).checked_div(limit).filter(|percent| *percent >= warn)?;
    Some(format!("{percent} % are in use: {used} of {limit} bytes"))
}

fn slow_disk(server: &Checkup) -> Option<String> {
    let failed = server.disk_error.as_ref().map(|error| format!("a test of the disk failed: {error}"));
    let slow = server.fsync_p99_us.filter(|time| *time > MAX_FSYNC_US);
    failed.or(slow.map(|time| format!("the 99th percentile of fsync is {} ms", time / 1_000)))
}

fn reports_unhealthy(server: &Report) -> Option<String> {
    unhealthy(|cause| server.health_causes.iter().any(|it| it == cause.name()))
}

/// The other causes have findings of their own.
fn unhealthy(has: impl Fn(Cause) -> bool) -> Option<String> {
    let causes = [
        (Cause::HungFlush, "it refuses writes, because a flush of its tables does not advance"),
        (Cause::SlowReads, "its requests wait for slow reads of its disk"),
    ];
    causes.into_iter().find(|(cause, _)| has(*cause)).map(|(_, evidence)| evidence.to_owned())
}

fn low_resources(server: &Checkup) -> Option<String> {
    let space =
        server.disk_free.filter(|free| free.saturating_sub(server.disk_reserve) < MIN_BYTES_ABOVE_RESERVE);
    let low = [
        space.map(|free| {
            format!("{} MiB are free, and writes stop at {} MiB", free >> 20, server.disk_reserve >> 20)
        }),
        server.inodes_free.filter(|free| *free < MIN_INODES).map(|free| format!("{free} inodes are free")),
        server
            .descriptors_free
            .filter(|free| *free < MIN_DESCRIPTORS)
            .map(|free| format!("{free} file descriptors are free")),
    ];
    low.into_iter().flatten().reduce(|first, next| format!("{first}; {next}"))
}

#[cfg(test)]
mod tests;
