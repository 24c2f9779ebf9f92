//! Judges the facts about a running cluster. Each rule returns the evidence for one finding.

use quorate_api::backup::BackupStatus;
use quorate_api::checkup::{Checkup, Link, Report};
use quorate_api::cluster::ClusterStatus;
use quorate_api::status::{ServerState, ServerStatus};
use quorate_api::version::ClusterVersion;
use quorate_api::view::Health;
use quorate_control::hashes::{DIFFER, disagreement, first_difference};
use quorate_machine::versions::FIRST_RELEASE;
use quorate_storage::ram;
use quorate_tls::HttpCertificate;

use super::finding::{self, Finding};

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
pub(super) struct Facts {
    pub(super) cluster: ClusterStatus,
    pub(super) version: ClusterVersion,
    pub(super) backups: BackupStatus,
    /// The names of the servers that `quorate node` runs.
    pub(super) nodes: Vec<String>,
    pub(super) reports: Vec<Report>,
    /// A sentence for each server that sent no checkup.
    pub(super) silent: Vec<String>,
}

impl Facts {
    pub(super) fn findings(&self) -> Vec<Finding> {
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
            finding::LOW_RESOURCES.given(self.each(low_resources)),
            finding::LOW_MEMORY.given(self.each_report(low_memory)),
            finding::STATE_SIZE.given(self.reports.iter().find_map(state_size)),
            finding::SLOW_DISK.given(self.each(slow_disk)),
            finding::CLOCK_OFFSET.given(self.clock_offsets()),
            finding::TIMEOUTS.given(self.timeouts()),
            finding::MIXED_VERSIONS.given(self.mixed_versions()),
            not_finalized.given(self.not_finalized()),
            finding::NO_DETECTOR.given(self.no_detector()),
            finding::NO_MANAGER.given(self.no_manager()),
            finding::NO_BACKUP.given(self.no_backup()),
        ];
        let findings = findings.into_iter().flatten();
        if self.nodes.is_empty() { findings.collect() } else { findings.map(Finding::for_nodes).collect() }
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
            _ if seen.state == Health::Dead && !seen.lfd_silent && seen.held => Some(format!(
                "{} is held down, according to {}. To start it, send POST /v1/launch to {}",
                seen.name, seen.lfd, seen.lfd_url
            )),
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
        if self.nodes.is_empty() {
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

/// scripts/scenarios/doctor.sh causes the findings. These tests check exact limits, and the advice.
#[cfg(test)]
mod tests {
    use quorate_api::cluster::MemberStatus;

    use super::*;

    fn findings(change: impl FnOnce(&mut Facts)) -> Vec<Finding> {
        let mut facts = Facts::default();
        (facts.cluster.primary, facts.cluster.settled) = (Some("S1".to_owned()), Some(true));
        facts.version.version = FIRST_RELEASE;
        facts.backups.age_ms = Some(3 * 3_600_000);
        for name in ["S1", "S2", "S3"].map(str::to_owned) {
            facts.cluster.membership.voters.push(name.clone());
            let (revision, state_hash) = (Some(7), Some("a".to_owned()));
            let server = ServerStatus { name, revision, state_hash, ..ServerStatus::default() };
            facts.cluster.servers.push(MemberStatus { server, ..MemberStatus::default() });
        }
        let links = vec![Link { round_trip_us: Some(30_000), clock_offset_ms: Some(510), ..Link::default() }];
        let mut report = Report::default();
        report.checkup = Checkup { managers: Some(1), election_timeout_ms: 150, links, ..Checkup::default() };
        (report.memory_bytes, report.memory_limit_bytes) = (Some(499), Some(1_000));
        (report.state_bytes, report.state_limit_bytes) = (Some(799), Some(1_000));
        report.http_certificate_secs = Some(14 * 24 * 3_600);
        facts.reports.push(report);
        change(&mut facts);
        facts.findings()
    }

    fn codes(change: impl FnOnce(&mut Report)) -> Vec<&'static str> {
        findings(|facts| change(&mut facts.reports[0])).iter().map(|finding| finding.code).collect()
    }

    /// Returns the text of the only finding.
    fn text(change: impl FnOnce(&mut Facts)) -> String {
        let [finding] = <[_; 1]>::try_from(findings(change)).unwrap();
        finding.to_string()
    }

    #[test]
    fn a_finding_appears_only_beyond_its_limit() {
        assert!(codes(|_| ()).is_empty());
        assert!(text(|facts| facts.backups.every_ms = Some(3_600_000)).contains("[no_backup]"));
        assert_eq!(codes(|it| it.checkup.inodes_free = Some(999)), ["low_resources"]);
        assert_eq!(codes(|it| it.checkup.links[0].round_trip_us = Some(31_000)), ["timeouts"]);
        assert_eq!(codes(|it| it.checkup.links[0].round_trip_us = Some(1_000)), ["clock_offset"]);
        assert_eq!(codes(|it| it.memory_bytes = Some(500)), ["low_memory"]);
        assert_eq!(codes(|it| it.state_bytes = Some(800)), ["state_size"]);
        for left in [14 * 24 * 3_600 - 1, 0, -1] {
            assert_eq!(codes(|it| it.http_certificate_secs = Some(left)), ["http_certificate"]);
        }
    }

    #[test]
    fn a_server_that_is_held_down_is_reported_with_its_remedy() {
        let seen = |name: &str, state: &str| {
            serde_json::json!({"name": name, "lfd": "L", "lfd_url": "http://l", "url": "http://s", "state": state,
                "incarnation": 3, "held": true, "lfd_silent": false, "since_ms": 9,
                "origin": {"host": "h", "boot": "b", "dir": "/d"}, "replica": null})
        };
        let members = [seen("S1", "alive"), seen("S2", "alive"), seen("S3", "dead")];
        let view = serde_json::from_value(serde_json::json!({"revision": 7, "members": members})).unwrap();
        let text = text(|facts| facts.cluster.view = Some(view));
        assert!(text.contains("S3 is held down") && text.contains("/v1/launch to http://l"), "{text}");
    }

    #[test]
    fn each_node_needs_its_own_manager() {
        let second_has_none = |facts: &mut Facts| {
            let mut report = facts.reports[0].clone();
            (report.checkup.name, report.checkup.managers) = ("S2".to_owned(), Some(0));
            facts.reports.push(report);
        };
        assert!(findings(second_has_none).is_empty(), "separate servers share a manager");
        let text = text(|facts| {
            second_has_none(facts);
            facts.nodes = facts.cluster.membership.voters.clone();
        });
        assert!(text.contains("S2: no manager") && text.contains("`quorate node`"), "{text}");
        assert!(!text.contains("quorate rm --listen"), "{text}");
    }

    #[test]
    fn only_a_server_that_answers_nobody_may_be_removed() {
        let silent = |revision| {
            text(|facts| {
                facts.silent.push("no measurements from S2".to_owned());
                facts.cluster.servers[1].server.revision = revision;
            })
        };
        assert!(!silent(Some(7)).contains("remove"));
        assert!(silent(None).contains("cluster remove"));
    }

    #[test]
    fn only_a_final_verdict_brings_the_advice_to_empty_directories() {
        let advises = |hashes: [Option<&str>; 3], no_majority_at| {
            let text = text(|facts| {
                facts.reports[0].no_majority_at = no_majority_at;
                for (member, hash) in facts.cluster.servers.iter_mut().zip(hashes) {
                    member.server.state_hash = hash.map(str::to_owned);
                }
            });
            assert!(text.contains("[hashes_differ]"), "{text}");
            text.contains("empty directories")
        };
        assert!(!advises([Some("a"), Some("b"), Some("a")], None));
        assert!(!advises([Some("a"), Some("b"), None], None));
        assert!(advises([Some("a"), Some("b"), Some("c")], None));
        assert!(advises([Some("a"), None, None], Some(3)));
        let converging =
            text(|facts| (facts.version.version, facts.reports[0].no_majority_at) = (1, Some(3)));
        assert!(!converging.contains("empty directories"));
    }

    #[test]
    fn no_return_is_offered_to_a_program_from_before_the_conversion() {
        let upgraded_from = |version| {
            text(|facts| (facts.version.version, facts.version.pending) = (version, vec!["more".to_owned()]))
        };
        assert!(!upgraded_from(1).contains("return"));
        assert!(upgraded_from(2).contains("you can return"));
    }
}
