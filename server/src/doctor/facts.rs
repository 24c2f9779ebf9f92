//! What the doctor knows about a running cluster.

use std::path::{Path, PathBuf};

use quorate_api::backup::BackupStatus;
use quorate_api::checkup::{Checkup, Link, Report};
use quorate_api::cluster::{AbsentServer, ClusterStatus};
use quorate_api::dev::DevProcess;
use quorate_api::nodes::Node;
use quorate_api::status::ServerStatus;
use quorate_api::version::ClusterVersion;
use quorate_api::view::Viewed;
use quorate_cluster::transport::tls::WITHOUT_DATA;
use quorate_policy::quorum::Quorum;
use quorate_resolver::UNRESOLVED;

use super::commands::SYSTEM_DATA;
use super::place::Place;

/// What the servers have reported.
#[derive(Debug, Default)]
pub struct Facts {
    /// The status of the cluster.
    pub cluster: ClusterStatus,
    /// The servers that are missing, including those that are no longer members.
    pub absent: Vec<AbsentServer>,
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
    /// The servers that did not answer.
    pub silent: Vec<Silence>,
    /// Why the manager did not answer, if it was asked.
    pub manager_error: Option<String>,
    /// The name of the server on the machine that has collected the facts, if that is known.
    pub server: Option<String>,
    /// That server's data directory, if `quorate doctor` has used its keys.
    pub data: Option<PathBuf>,
}

/// A request that a server has not answered.
#[derive(Debug)]
pub struct Silence {
    /// The name of that server.
    pub server: String,
    /// Who has asked, and how the request has failed.
    pub evidence: String,
}

impl Facts {
    /// A node publishes its detectors only after its server is ready. So it is also enough that the doctor
    /// has found the name of a node in the directory of `--data`.
    pub(super) fn has_nodes(&self) -> bool {
        (self.data.is_some() && self.server.is_some())
            || self.nodes.iter().any(|node| node.detectors.is_some())
    }

    pub(super) fn checkups(&self) -> impl Iterator<Item = &Checkup> {
        self.reports.iter().map(|report| &report.checkup)
    }

    pub(super) fn links(&self) -> impl Iterator<Item = (&Checkup, &Link)> {
        self.checkups().flat_map(|from| from.links.iter().map(move |to| (from, to)))
    }

    /// Whether a link fails because its name has no address.
    pub(super) fn is_unresolved(&self, link: &Link) -> bool {
        // The two texts differ while a look-up waits for a silent name server.
        self.reports.iter().any(|report| report.dns_errors.contains_key(&link.name))
            && link.error.as_ref().is_some_and(|error| error.contains(UNRESOLVED))
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = &ServerStatus> {
        self.cluster.servers.iter().map(|member| &member.server)
    }

    pub(super) fn view(&self) -> impl Iterator<Item = &Viewed> {
        self.cluster.view.iter().flat_map(|view| &view.members)
    }

    pub(super) fn viewed(&self, name: &str) -> Option<&Viewed> {
        self.view().find(|seen| seen.name == name)
    }

    /// The cluster of the replica that a machine runs, if it is not this one.
    pub(super) fn foreign_cluster(&self, name: &str) -> Option<&str> {
        let cluster = &self.viewed(name)?.replica.as_ref()?.cluster_id;
        (Some(cluster) != self.cluster.cluster_id.as_ref()).then_some(cluster)
    }

    /// Whether a node without a replica answers at the server's address.
    pub(super) fn is_empty(&self, name: &str) -> bool {
        let mut errors =
            self.links().filter(|(_, to)| to.name == name).filter_map(|(_, to)| to.error.as_ref());
        errors.any(|error| error.contains(WITHOUT_DATA))
    }

    pub(super) fn place<'a>(&'a self, name: &'a str) -> Place<'a> {
        let peer =
            self.servers().find(|server| server.name == name).and_then(|server| server.peer.as_deref());
        // A server that is no longer a member has only its URL.
        let absent = self.absent.iter().find(|server| server.name == name);
        let address = peer.or_else(|| absent?.url.split('/').nth(2));
        Place::new(name, address.unwrap_or_default(), self.dir(name))
    }

    pub(super) fn is_member(&self, name: &str) -> bool {
        self.servers().any(|server| server.name == name)
    }

    pub(super) fn votes(&self, name: &str) -> bool {
        self.cluster.membership.voters.iter().any(|voter| voter == name)
    }

    /// Whether the server has answered anybody.
    pub(super) fn answers(&self, name: &str) -> bool {
        self.servers().any(|server| server.name == name && server.revision.is_some())
            || self.checkups().any(|checkup| checkup.name == name)
            || self.links().any(|(_, to)| to.name == name && to.error.is_none())
    }

    /// Whether the voters for which `counts` is true are a majority.
    pub(super) fn is_majority(&self, counts: impl Fn(&str) -> bool) -> bool {
        Quorum::of(&self.cluster.membership.voters).is_met(|name| counts(name))
    }

    /// Why a member is not ready, if it is not.
    pub(super) fn reason(&self, name: &str) -> Option<&str> {
        self.cluster.servers.iter().find(|member| member.name == name)?.reason.as_deref()
    }

    /// Whether a command that changes the cluster can succeed now.
    pub(super) fn can_commit(&self) -> bool {
        self.has_quorum() && self.cluster.primary.as_ref().is_some_and(|name| self.reason(name).is_none())
    }

    /// Whether the primary and a majority answer. A server may still name a primary that has just failed.
    pub(super) fn has_quorum(&self) -> bool {
        self.cluster.primary.as_ref().is_some_and(|primary| self.answers(primary))
            && self.is_majority(|name| self.answers(name))
    }

    /// The directory that commands need as `--data` on the machine that has collected the facts.
    pub(super) fn own_dir(&self) -> Option<&Path> {
        self.data.as_deref().or_else(|| Some(self.dir(self.server.as_ref()?)))
    }

    /// The data directory of a server, or the placeholder `DIR`. A detector that has started after a
    /// machine failed does not know its directory, but the default one is the same everywhere.
    pub(super) fn dir(&self, name: &str) -> &Path {
        let own = self.viewed(name).map(|seen| &*seen.origin.dir).filter(|dir| !dir.is_empty());
        let given = self.data.as_deref().filter(|_| self.server.as_deref() == Some(name));
        let is_default = self.view().any(|seen| seen.origin.dir == SYSTEM_DATA);
        own.map(Path::new).or(given).unwrap_or(Path::new(if is_default { SYSTEM_DATA } else { "DIR" }))
    }
}

/// Given pairs of servers that disagree, returns those that are part of every pair, or else all.
pub(super) fn suspects<'a>(pairs: &[[&'a str; 2]]) -> Vec<&'a str> {
    let mut all = pairs.concat();
    all.sort_unstable();
    all.dedup();
    let common: Vec<_> =
        all.iter().copied().filter(|name| pairs.iter().all(|pair| pair.contains(name))).collect();
    if common.is_empty() { all } else { common }
}
