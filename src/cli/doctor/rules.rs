//! Judges the facts about a running cluster. Each rule returns the evidence for one finding.

use quorate_api::backup::BackupStatus;
use quorate_api::checkup::{Checkup, Link};
use quorate_api::cluster::ClusterStatus;
use quorate_api::status::{ServerState, ServerStatus};
use quorate_api::version::ClusterVersion;
use quorate_api::view::Health;

use super::finding::{self, Finding, disagreement, first_difference};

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

/// What the servers have reported.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) cluster: ClusterStatus,
    pub(super) version: ClusterVersion,
    pub(super) backups: BackupStatus,
    pub(super) checkups: Vec<Checkup>,
    /// A sentence for each server that sent no checkup.
    pub(super) silent: Vec<String>,
}

impl Facts {
    pub(super) fn findings(&self) -> Vec<Finding> {
        let findings = [
            finding::NO_PRIMARY.given(self.no_primary()),
            finding::UNREACHABLE.given(self.unreachable()),
            finding::HASHES_DIFFER.given(self.hashes_differ()),
            finding::BACKUP_DESTINATION.given(self.each(|server| server.backup_error.clone())),
            finding::CERTIFICATE.given(self.each(certificate)),
            finding::NOT_SETTLED.given(self.not_settled().into_iter().chain(self.idle_servers())),
            finding::TWO_VOTERS.given(self.two_voters()),
            finding::LOW_RESOURCES.given(self.each(low_resources)),
            finding::SLOW_DISK.given(self.each(slow_disk)),
            finding::CLOCK_OFFSET.given(self.clock_offsets()),
            finding::TIMEOUTS.given(self.timeouts()),
            finding::MIXED_VERSIONS.given(self.mixed_versions()),
            finding::NOT_FINALIZED.given(self.not_finalized()),
            finding::NO_DETECTOR.given(self.no_detector()),
            finding::NO_MANAGER.given(self.no_manager()),
            finding::NO_BACKUP.given(self.no_backup()),
        ];
        findings.into_iter().flatten().collect()
    }

    /// Applies a rule to each server.
    fn each(&self, rule: impl Fn(&Checkup) -> Option<String>) -> Vec<String> {
        self.checkups
            .iter()
            .filter_map(|server| Some(format!("{}: {}", server.name, rule(server)?)))
            .collect()
    }

    fn links(&self) -> impl Iterator<Item = (&Checkup, &Link)> {
        self.checkups.iter().flat_map(|from| from.links.iter().map(move |to| (from, to)))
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
        known
            .map(|server| format!("{} differs from the majority", server.name))
            .chain(first_difference(checkpoints).or(first_difference(now)))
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
        short.chain(disagreement(self.checkups.iter().map(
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

    fn no_manager(&self) -> Option<String> {
        let managers = self.checkups.iter().filter_map(|server| server.managers).max()?;
        (managers == 0).then(|| "no manager is connected to the global fault detector".to_owned())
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

/// scripts/scenarios/doctor.sh causes each finding. This test checks exact limits.
#[cfg(test)]
mod tests {
    use super::*;

    fn codes(change: impl FnOnce(&mut Facts)) -> Vec<&'static str> {
        let mut facts = Facts::default();
        (facts.cluster.primary, facts.cluster.settled) = (Some("S1".to_owned()), Some(true));
        facts.backups.age_ms = Some(3 * 3_600_000);
        let links = vec![Link { round_trip_us: Some(30_000), clock_offset_ms: Some(510), ..Link::default() }];
        facts.checkups.push(Checkup {
            managers: Some(1),
            election_timeout_ms: 150,
            links,
            ..Checkup::default()
        });
        change(&mut facts);
        facts.findings().iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn a_finding_appears_only_beyond_its_limit() {
        assert!(codes(|_| ()).is_empty());
        assert_eq!(codes(|facts| facts.backups.every_ms = Some(3_600_000)), ["no_backup"]);
        assert_eq!(codes(|facts| facts.checkups[0].inodes_free = Some(999)), ["low_resources"]);
        assert_eq!(codes(|facts| facts.checkups[0].links[0].round_trip_us = Some(31_000)), ["timeouts"]);
        assert_eq!(codes(|facts| facts.checkups[0].links[0].round_trip_us = Some(1_000)), ["clock_offset"]);
    }
}
