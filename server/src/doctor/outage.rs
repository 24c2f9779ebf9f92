//! Finds the machines that have failed, tells the kinds of failure apart, and says what to do.
//!
//! Each failed machine is one finding. If they cost the cluster its majority, all of them together are
//! one finding.

use std::collections::BTreeMap;

use quorate_api::dev::{DevAction, DevProcess};
use quorate_api::doctor::{Finding, Severity};
use quorate_api::status::{Role, ServerStatus};
use quorate_api::view::Health;
use quorate_storage::fence::HELD;
use quorate_text::shell;

use super::facts::{Facts, suspects};
use super::finding::{self, Kind, list};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// Nothing answers on the machine. From outside, a partition looks the same.
    Silent,
    /// A node without a replica answers, and waits to join.
    Empty,
    /// The local detector answers, but its server has ended or hangs.
    Down,
    /// The local detector keeps the server down, for an operator or because of a fence.
    Held,
    /// The server runs, but some connections to it or from it fail.
    CutOff,
    /// The server runs, with a replica of another cluster.
    Foreign,
}

impl Fault {
    fn kind(self) -> Kind {
        match self {
            Self::Silent | Self::Empty => finding::SILENT,
            Self::Down => finding::DOWN,
            Self::Held => finding::HELD,
            Self::CutOff => finding::CUT_OFF,
            Self::Foreign => finding::FOREIGN,
        }
    }
}

/// The failed machines, by name.
pub(super) struct Outage<'a> {
    facts: &'a Facts,
    faults: BTreeMap<&'a str, Fault>,
}

impl<'a> Outage<'a> {
    pub(super) fn of(facts: &'a Facts) -> Self {
        // The manager may have replaced a server that its detector still reports.
        let replaced = facts.view().filter(|seen| seen.state == Health::Dead && !seen.lfd_silent);
        let names = facts.servers().map(|server| &*server.name).chain(replaced.map(|seen| &*seen.name));
        let removed = facts.absent.iter().filter(|server| !server.member).map(|server| &*server.name);
        // One that runs again is about to be taken back.
        let names = names
            .chain(removed.filter(|name| facts.viewed(name).is_none_or(|seen| seen.state != Health::Alive)));
        let fault = |name| match facts.viewed(name).filter(|seen| !seen.lfd_silent) {
            _ if facts.is_empty(name) => Fault::Empty,
            None => Fault::Silent,
            Some(_) if facts.foreign_cluster(name).is_some() => Fault::Foreign,
            Some(seen) if seen.state == Health::Alive => Fault::CutOff,
            Some(seen) if seen.held => Fault::Held,
            Some(_) => Fault::Down,
        };
        let mut faults: BTreeMap<_, _> =
            names.filter(|name| !facts.answers(name)).map(|name| (name, fault(name))).collect();

        let broken = facts.links().filter(|(_, to)| to.error.is_some() && !faults.contains_key(&*to.name));
        let broken = broken.filter(|(_, to)| !facts.is_unresolved(to));
        let broken: Vec<_> = broken.map(|(from, to)| [&*from.name, &*to.name]).collect();
        for name in suspects(&broken).into_iter().chain(facts.silent.iter().map(|silence| &*silence.server)) {
            faults.entry(name).or_insert(Fault::CutOff);
        }
        Self { facts, faults }
    }

    pub(super) fn includes(&self, name: &str) -> bool {
        self.faults.contains_key(name)
    }

    /// The number of failed machines that have no vote.
    pub(super) fn without_vote(&self) -> usize {
        self.faults.keys().filter(|name| !self.facts.votes(name)).count()
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let facts = self.facts;
        if !facts.can_commit() && !facts.is_majority(|name| !self.includes(name)) {
            return Vec::from_iter(self.lost_majority());
        }
        // A broken link has two ends, but is one cause.
        let (cut_off, failed): (Vec<&str>, Vec<&str>) =
            self.faults.keys().copied().partition(|name| self.faults[name] == Fault::CutOff);
        let groups = failed.chunks(1).chain([&cut_off[..]]);
        let mut findings: Vec<_> = groups.filter_map(|names| self.failure(names)).collect();
        if facts.cluster.primary.is_none() && !self.faults.keys().any(|name| facts.votes(name)) {
            let reasons = facts.cluster.servers.iter();
            let reasons = reasons.filter_map(|it| Some(format!("{}: {}", it.name, it.reason.as_ref()?)));
            findings.extend(finding::NO_ELECTION.given([self.voters()].into_iter().chain(reasons)));
        }
        findings
    }

    fn lost_majority(&self) -> Option<Finding> {
        let names = Vec::from_iter(self.faults.keys().copied().filter(|name| self.facts.votes(name)));
        let evidence = [self.voters()].into_iter().chain(self.evidence(&names));
        let mut finding = finding::NO_PRIMARY.about(&names, evidence)?;
        self.advise(&mut finding, &names);
        // A recovery can lose writes, so it is no advice while enough machines show signs of life.
        let may_have_data = |name: &str| !matches!(self.faults.get(name), Some(Fault::Silent | Fault::Empty));
        if !self.facts.is_majority(may_have_data) && self.facts.dev.is_none() {
            match self.only_survivor() {
                Some(survivor) => self.advise_recovery(&mut finding, survivor),
                None => finding.fix += " Only if a majority is lost for good: `quorate recover plan`",
            }
        }
        Some(finding)
    }

    /// The data server that `--recover` can continue with, because all other voters are empty, and no learner
    /// answers.
    fn only_survivor(&self) -> Option<&ServerStatus> {
        let facts = self.facts;
        let is_left = |name: &str| match self.faults.get(name) {
            Some(Fault::Empty) => false,
            Some(Fault::Silent) => facts.votes(name),
            _ => true,
        };
        match Vec::from_iter(facts.servers().filter(|server| is_left(&server.name)))[..] {
            [only] if !self.includes(&only.name) && only.role != Some(Role::Witness) => Some(only),
            _ => None,
        }
    }

    fn advise_recovery(&self, finding: &mut Finding, survivor: &ServerStatus) {
        let (name, revision) = (&survivor.name, survivor.revision.unwrap_or_default());
        finding.fix = format!(
            "Only {name} has data; the other nodes run with empty directories. If you can bring their disks \
             back, do that. Otherwise restart {name} as the survivor. That keeps the CA, the tokens and all up to \
             revision {revision}. Later writes may be lost, even if they were acknowledged. If the backups reach \
             further, or cannot be read, {name} logs `--recover refused` with what to do instead."
        );
        let place = self.facts.place(name);
        let commands = place.recover(self.facts.cluster.cluster_id.as_deref().unwrap_or("ID"), revision);
        finding.commands = commands.iter().map(|command| place.located(command)).collect();
    }

    /// Describes machines with the same fault, in a cluster that has a majority without them.
    fn failure(&self, names: &[&str]) -> Option<Finding> {
        let (name, facts) = (*names.first()?, self.facts);
        let mut finding = self.faults[name].kind().about(names, self.evidence(names))?;
        self.advise(&mut finding, names);
        if !facts.is_member(name) {
            finding.severity = Severity::Warning;
        }
        if self.faults[name] == Fault::Silent && facts.can_commit() && facts.dev.is_none() {
            let replace = if facts.has_nodes() && facts.votes(name) {
                "join a new one with the secret or `quorate node token`, and "
            } else {
                ""
            };
            let remove = format!("quorate cluster remove {}", shell::last(name));
            finding.fix += &format!(" If the machine is gone for good, {replace}remove it with `{remove}`.");
        }
        Some(finding)
    }

    fn voters(&self) -> String {
        let voters = &self.facts.cluster.membership.voters;
        let answering = voters.iter().filter(|name| self.facts.answers(name)).count();
        format!("{answering} of {} voters answer", voters.len())
    }

    fn evidence(&self, names: &[&str]) -> Vec<String> {
        let (facts, mut evidence) = (self.facts, Vec::new());
        for (from, to) in facts.links() {
            let is_theirs =
                names.contains(&&*to.name) || names.contains(&&*from.name) && !self.includes(&to.name);
            let error = to.error.as_ref().filter(|_| is_theirs);
            evidence.extend(error.map(|error| format!("from {} to {}: {error}", from.name, to.name)));
        }
        if evidence.is_empty() {
            let silent = facts.silent.iter().filter(|silence| names.contains(&&*silence.server));
            evidence.extend(silent.map(|silence| silence.evidence.clone()));
        }
        for seen in names.iter().filter_map(|name| facts.viewed(name)) {
            evidence.push(match seen.lfd_silent {
                true => format!("{}, the detector of {}, does not answer", seen.lfd, seen.name),
                false => format!("{} is {}, according to {}", seen.name, seen.state.as_str(), seen.lfd),
            });
            let foreign = facts.foreign_cluster(&seen.name);
            evidence.extend(foreign.map(|id| format!("{} has a replica of cluster {id}", seen.name)));
        }
        let removed = names.iter().filter(|name| !facts.is_member(name));
        evidence.extend(removed.map(|name| format!("{name} is no longer a member")));
        evidence
    }

    /// Sets the fix and the commands that bring these machines back.
    fn advise(&self, finding: &mut Finding, names: &[&str]) {
        if let Some(processes) = &self.facts.dev {
            return advise_dev(finding, processes);
        }
        let mut by_fault = BTreeMap::<Fault, Vec<&str>>::new();
        for &name in names {
            by_fault.entry(self.faults[name]).or_default().push(name);
            finding.commands.extend(self.commands(name));
        }
        finding.fix = Vec::from_iter(by_fault.iter().map(|(fault, names)| self.fix(*fault, names))).join(" ");
    }

    fn fix(&self, fault: Fault, names: &[&str]) -> String {
        let (facts, machines) = (self.facts, list(names));
        let relaunches = facts.cluster.settings.get("restart").is_none_or(|policy| policy != "never");
        match (fault, facts.has_nodes()) {
            (Fault::Empty, _) => format!(
                "The node on {machines} runs without data, and can join only while a majority has its data. \
                 Its log says what it waits for."
            ),
            (Fault::Silent, true) if names.iter().all(|name| facts.place(name).is_pod()) => {
                format!(
                    "Find out why {machines} does not run. If it runs, check its log, the network and DNS."
                )
            }
            (Fault::Silent, true) => {
                format!("Start the node on {machines}. If it runs, check its log, the network and DNS.")
            }
            (Fault::Silent, false) => format!("Start {machines}, or check the network and --peer-advertise."),
            (Fault::Down, true) if relaunches => format!(
                "The node on {machines} relaunches its server, and kills one that hangs for 60 s, or for \
                 10 min while it starts. If the server stays down, check the disk, the node's log and \
                 `quorate cluster events`."
            ),
            (Fault::Down, true) => {
                format!("Restart the node on {machines}: the setting `restart` is `never`.")
            }
            (Fault::Down, false) => {
                format!("Check the disk and the log of {machines}, and restart the server.")
            }
            (Fault::Held, true) => format!(
                "If the log on {machines} says that the server is fenced, follow that message. Otherwise delete \
                 the file `{HELD}` there, and restart the node."
            ),
            (Fault::Held, false) => {
                let urls =
                    Vec::from_iter(names.iter().filter_map(|name| Some(&*facts.viewed(name)?.lfd_url)));
                format!("To start {machines}, send POST /v1/launch to {}.", list(&urls))
            }
            (Fault::Foreign, _) => format!(
                "Run `quorate cluster status --data DIR` on {machines} too, and choose the cluster to keep. \
                 Restart the machines of the other one with empty directories, and keep the old ones."
            ),
            (Fault::CutOff, has_nodes) => {
                let flags = if has_nodes { "--host" } else { "--advertise and --peer-advertise" };
                format!(
                    "Check the network, the DNS record and the firewall of {machines}, and the address in {flags}."
                )
            }
        }
    }

    fn commands(&self, name: &str) -> Vec<String> {
        let facts = self.facts;
        let place = facts.place(name);
        let commands = match self.faults[name] {
            Fault::CutOff if place.is_pod() => Vec::from_iter(place.network_rules()),
            Fault::CutOff => {
                let member = facts.servers().find(|server| server.name == name);
                let peer = member.and_then(|server| server.peer.as_ref()?.rsplit_once(':'));
                // The doctor collects the checkups through the client port.
                let silent = member.filter(|_| facts.silent.iter().any(|silence| silence.server == name));
                let client =
                    silent.and_then(|server| server.url.as_ref()?.split('/').nth(2)?.rsplit_once(':'));
                return Vec::from_iter(client.into_iter().chain(peer).map(|(host, port)| {
                    let [host, port] = [host.trim_matches(['[', ']']), port].map(shell::quote);
                    format!("nc -vz -w 2 {host} {port}  # on the machines other than {name}")
                }));
            }
            _ if !facts.has_nodes() => Vec::new(),
            Fault::Foreign => Vec::new(),
            Fault::Silent => place.if_silent(),
            Fault::Empty => Vec::from_iter(place.log()),
            Fault::Down => place.if_down(),
            Fault::Held => place.if_held(),
        };
        commands.iter().map(|command| place.located(command)).collect()
    }
}

/// Gives the advice for a cluster of `quorate dev`, with the commands that bring its processes back.
pub(super) fn advise_dev(finding: &mut Finding, processes: &[DevProcess]) {
    // A paused detector refuses to start its server.
    let commands = [DevAction::Resume, DevAction::Start].into_iter().flat_map(|action| {
        let offered = processes.iter().flat_map(|process| &process.actions);
        offered.filter(move |offer| offer.action == action).map(|offer| offer.command.clone())
    });
    finding.commands = commands.collect();
    let fix = if finding.commands.is_empty() {
        "All processes run, so the cluster should recover within seconds. If it does not, see `quorate dev \
         status` and `quorate dev logs NAME`."
    } else {
        "Start or resume the processes that do not run:"
    };
    finding.fix = fix.to_owned();
}
