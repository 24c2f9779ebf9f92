//! Judges the facts about a running cluster. Each rule returns the evidence for one finding.

use quorate_api::backup::BackupStatus;
use quorate_api::checkup::{Checkup, Link, Report};
use quorate_api::cluster::ClusterStatus;
use quorate_api::dev::DevProcess;
use quorate_api::doctor::{Finding, Severity};
use quorate_api::nodes::Node;
use quorate_api::status::{ServerState, ServerStatus};
use quorate_api::version::ClusterVersion;
use quorate_api::view::Health;
use quorate_control::hashes::{DIFFER, disagreement, first_difference};
use quorate_machine::versions::FIRST_RELEASE;
use quorate_storage::ram;
use quorate_tls::HttpCertificate;

use super::{advice, finding};

/// The shortest session lasts a second.
const MAX_CLOCK_OFFSET_MS: u64 = 500;
const MAX_FSYNC_US: u64 = 50_000;
/// The log alone can grow by half of this.
const MIN_BYTES_ABOVE_RESERVE: u64 = 512 << 20;
const MIN_INODES: u64 = 1_000;
const MIN_DESCRIPTORS: u64 = 500;
/// An election timeout should last this many round trips.
const MIN_ROUND_TRIPS: u64 = 5;
const DAY_SECS: u64 = 24 * 3_600;
/// Servers renew their certificates ten days before the end.
const MIN_CERTIFICATE_SECS: u64 = 9 * DAY_SECS;
/// A scheduled backup is late after two intervals and this time.
const BACKUP_GRACE_MS: u64 = 60_000;
/// The share of `max-state-size` from which the doctor warns.
const STATE_WARN_PERCENT: u64 = 80;

/// What the servers have reported.
#[derive(Debug, Default)]
pub struct Facts {
    /// The status of the cluster.
    pub cluster: ClusterStatus,
    /// The programs of the servers.
    pub version: ClusterVersion,
    /// The schedule, and the newest backup.
    pub backups: BackupStatus,
    /// The members. Those that `quorate node` runs have detectors.
    pub nodes: Vec<Node>,
    /// The processes, if they are known to be those of `quorate dev`.
    pub dev: Option<Vec<DevProcess>>,
    /// The measurements of the servers.
    pub reports: Vec<Report>,
    /// A sentence for each server that did not answer.
    pub silent: Vec<String>,
    /// Why the manager did not answer, if it was asked.
    pub manager_error: Option<String>,
}

impl Facts {
    /// Applies all rules. Errors come first.
    pub fn findings(&self) -> Vec<Finding> {
        // Advice that can cost data, or that may be impossible, needs more evidence.
        let unreachable = if self.all_live() { finding::PARTLY_UNREACHABLE } else { finding::UNREACHABLE };
        // In cluster version 1, servers that differ only in the texts of refusals converge by themselves.
        let is_final = self.no_majority() && self.version.version >= FIRST_RELEASE;
        let hashes_differ = if is_final { finding::NO_MAJORITY } else { finding::HASHES_DIFFER };
        let not_finalized = match self.version.version < FIRST_RELEASE {
            true => finding::NOT_FINALIZED_CONVERTED,
            false => finding::NOT_FINALIZED,
        };
        let findings = [
            finding::NO_PRIMARY.given(self.no_primary()),
            unreachable.given(self.unreachable()),
            hashes_differ.given(self.hashes_differ()),
            finding::BACKUP_DESTINATION.given(self.each(|server| server.backup_error.clone())),
            finding::BACKUP_MISSING.given(self.each_report(backup_missing)),
            finding::CERTIFICATE.given(self.each(certificate)),
            finding::HTTP_CERTIFICATE.given(self.each_report(http_certificate)),
            finding::NOT_SETTLED.given(self.not_settled().into_iter().chain(self.idle_servers())),
            finding::TWO_VOTERS.given(self.two_voters()),
            finding::LOW_RESOURCES.given(self.each(low_resources).into_iter().chain(self.full_disks())),
            finding::LOW_MEMORY.given(self.each_report(low_memory)),
            finding::STATE_SIZE.given(self.reports.iter().find_map(state_size)),
            finding::SLOW_DISK.given(self.each(slow_disk)),
            finding::CLOCK_OFFSET.given(self.clock_offsets()),
            finding::TIMEOUTS.given(self.timeouts()),
            finding::MIXED_VERSIONS.given(self.mixed_versions()),
            not_finalized.given(self.not_finalized()),
            finding::NO_DETECTOR.given(self.no_detector()),
            finding::NO_MANAGER.given(self.no_manager().into_iter().chain(self.manager_error.clone())),
            finding::NO_BACKUP.given(self.no_backup()),
        ];
        let mut findings: Vec<Finding> = findings.into_iter().flatten().collect();
        findings.sort_by_key(|finding| finding.severity != Severity::Error);
        for finding in &mut findings {
            match &self.dev {
                Some(processes) => advice::for_dev(finding, processes),
                None if self.has_nodes() => advice::for_nodes(finding),
                None => {}
            }
        }
        findings
    }

    /// Returns only what is wrong at this moment. This needs neither measurements nor versions.
    pub(crate) fn acute_findings(&self) -> Vec<Finding> {
        let mut findings = self.findings();
        // Without a primary, the lack of redundancy is no news.
        let is_moot = |found: &Finding| self.cluster.primary.is_none() && finding::NOT_SETTLED.is(found);
        findings.retain(|found| !finding::NO_BACKUP.is(found) && !is_moot(found));
        findings
    }

    fn has_nodes(&self) -> bool {
        self.nodes.iter().any(|node| node.detectors.is_some())
    }

    /// Applies a rule to each server.
    fn each(&self, rule: impl Fn(&Checkup) -> Option<String>) -> Vec<String> {
        self.each_report(|report| rule(&report.checkup))
    }

    fn each_report(&self, rule: impl Fn(&Report) -> Option<String>) -> Vec<String> {
        let evidence = |report: &Report| Some(format!("{}: {}", report.checkup.name, rule(report)?));
        self.reports.iter().filter_map(evidence).collect()
    }

    fn checkups(&self) -> impl Iterator<Item = &Checkup> {
        self.reports.iter().map(|report| &report.checkup)
    }

    fn links(&self) -> impl Iterator<Item = (&Checkup, &Link)> {
        self.checkups().flat_map(|from| from.links.iter().map(move |to| (from, to)))
    }

    fn servers(&self) -> impl Iterator<Item = &ServerStatus> {
        self.cluster.servers.iter().map(|member| &member.server)
    }

    fn no_primary(&self) -> Option<String> {
        let voters = &self.cluster.membership.voters;
        let answering =
            self.servers().filter(|server| server.revision.is_some() && voters.contains(&server.name));
        self.cluster
            .primary
            .is_none()
            .then(|| format!("{} of {} voters answer", answering.count(), voters.len()))
    }

    /// Whether each member has answered somebody.
    fn all_live(&self) -> bool {
        self.servers().all(|server| {
            server.revision.is_some()
                || self.checkups().any(|checkup| checkup.name == server.name)
                || self.links().any(|(_, to)| to.name == server.name && to.error.is_none())
        })
    }

    fn unreachable(&self) -> impl Iterator<Item = String> {
        let links = self.links().filter_map(|(from, to)| {
            Some(format!("from {} to {}: {}", from.name, to.name, to.error.as_ref()?))
        });
        links.chain(self.silent.clone())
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
        is_complete && most.is_some_and(|most| most <= voters.len() / 2)
            || self.reports.iter().any(|report| report.no_majority_at.is_some())
    }

    fn not_settled(&self) -> Vec<String> {
        if self.cluster.settled == Some(true) || self.cluster.primary.is_none() {
            return Vec::new();
        }
        let unready = self.cluster.servers.iter().filter_map(|member| {
            Some(format!("{} is not ready: {}", member.server.name, member.reason.as_ref()?))
        });
        let reasons: Vec<String> = self.cluster.missing.iter().cloned().chain(unready).collect();
        if reasons.is_empty() { vec!["a membership change is in progress".to_owned()] } else { reasons }
    }

    /// Finds servers that have a detector, but cannot take part. The cluster may be settled without them.
    fn idle_servers(&self) -> impl Iterator<Item = String> {
        self.cluster.view.iter().flat_map(|view| &view.members).filter_map(|seen| match &seen.replica {
            _ if seen.state == Health::Dead && !seen.lfd_silent && seen.held && self.dev.is_none() => {
                Some(format!(
                    "{} is held down, according to {}. To start it, send POST /v1/launch to {}",
                    seen.name, seen.lfd, seen.lfd_url
                ))
            }
            _ if seen.state == Health::Dead && !seen.lfd_silent => {
                Some(format!("{} is down, according to {}", seen.name, seen.lfd))
            }
            Some(replica) if Some(&replica.cluster_id) != self.cluster.cluster_id.as_ref() => {
                Some(format!("{} belongs to another cluster: {}", seen.name, replica.cluster_id))
            }
            _ => None,
        })
    }

    fn two_voters(&self) -> Option<String> {
        let [first, second] = &self.cluster.membership.voters[..] else { return None };
        Some(format!("only {first} and {second} vote"))
    }

    /// Finds full disks of servers without measurements.
    fn full_disks(&self) -> impl Iterator<Item = String> {
        let unmeasured = self.servers().filter(|server| self.checkups().all(|it| it.name != server.name));
        unmeasured
            .filter(|server| server.disk_low == Some(true))
            .map(|server| format!("{}: its disk has less free space than its reserve", server.name))
    }

    fn clock_offsets(&self) -> impl Iterator<Item = String> {
        self.links().filter_map(|(from, to)| {
            let (ahead, uncertainty) = (u64::try_from(to.clock_offset_ms?).ok()?, to.round_trip_us? / 2_000);
            (ahead > MAX_CLOCK_OFFSET_MS + uncertainty)
                .then(|| format!("{} is {ahead} ms ahead of {}", to.name, from.name))
        })
    }

    fn timeouts(&self) -> impl Iterator<Item = String> {
        let short = self.links().filter_map(|(from, to)| {
            let (round_trip, timeout) = (to.round_trip_us? / 1_000, from.election_timeout_ms);
            (round_trip > timeout / MIN_ROUND_TRIPS).then(|| {
                format!(
                    "a round trip from {} to {} takes {round_trip} ms; the election timeout is {timeout} ms",
                    from.name, to.name
                )
            })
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
        builds.into_iter().chain(obstacles.iter().filter(|_| !pending.is_empty()).cloned())
    }

    fn not_finalized(&self) -> Option<String> {
        let ClusterVersion { pending, obstacles, .. } = &self.version;
        (!pending.is_empty() && obstacles.is_empty())
            .then(|| format!("all servers support {}", pending.join(", ")))
    }

    fn no_detector(&self) -> Vec<String> {
        let mut evidence = self.each(|server| {
            server.managers.is_none().then(|| {
                server.detector_error.clone().unwrap_or("it knows no global fault detector".to_owned())
            })
        });
        if let Some(view) = &self.cluster.view {
            let unwatched = self
                .servers()
                .filter(|server| view.members.iter().all(|seen| seen.name != server.name || seen.lfd_silent));
            evidence.extend(
                unwatched.map(|server| format!("{}: no local fault detector reports on it", server.name)),
            );
        }
        evidence
    }

    fn no_manager(&self) -> Vec<String> {
        if !self.has_nodes() {
            let managers = self.checkups().filter_map(|server| server.managers).max();
            let text = "no manager is connected to the global fault detector";
            return Vec::from_iter((managers == Some(0)).then(|| text.to_owned()));
        }
        // Only the manager beside the primary acts, and any server can become the primary.
        self.each(|server| {
            (server.managers == Some(0))
                .then(|| "no manager is connected to its global fault detector".to_owned())
        })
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

fn state_size(server: &Report) -> Option<String> {
    usage(server.state_bytes?, server.state_limit_bytes?, STATE_WARN_PERCENT)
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
