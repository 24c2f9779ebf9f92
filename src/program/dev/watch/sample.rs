//! What the processes of a cluster said at one moment, and the words for it.

use quorate_api::cluster::ClusterStatus;
use quorate_api::dev::ProcessState;
use quorate_api::events::ClusterEvent;
use quorate_api::lfd::DetailedLfdStatus;
use quorate_api::log::LoggedDelta;
use quorate_api::manager::ManagerStatus;
use quorate_api::status::{Role, ServerState, ServerStatus};
use quorate_api::view::{View, Viewed};

use crate::dev::name::{Name, listed};
use crate::dev::probe::{spare_votes, voters_in};

/// A part is absent if its process does not answer.
#[derive(Clone, Default)]
pub(super) struct Sample {
    /// Milliseconds since 1970.
    pub(super) time_ms: u64,
    /// Whether the cluster has detectors and a manager.
    pub(super) is_managed: bool,
    pub(super) cluster: Option<ClusterStatus>,
    pub(super) servers: Vec<Server>,
    pub(super) manager: Option<ManagerStatus>,
    /// The newest events, oldest first.
    pub(super) events: Vec<ClusterEvent>,
    /// The newest command of a client.
    pub(super) delta: Option<LoggedDelta>,
}

#[derive(Clone)]
pub(super) struct Server {
    pub(super) name: Name,
    pub(super) process: ProcessState,
    pub(super) status: Option<ServerStatus>,
    /// The counter of `client add`, if this server serves clients.
    pub(super) counter: Option<i64>,
    pub(super) lfd: Option<DetailedLfdStatus>,
}

impl Server {
    /// Returns its role, or what keeps it from having one.
    pub(super) fn state(&self) -> &str {
        match (&self.process, &self.status) {
            (ProcessState::Down, _) => "dead",
            (ProcessState::Paused, _) => "paused",
            (_, Some(ServerStatus { state: Some(state), .. })) if *state != ServerState::Alive => {
                state.as_str()
            }
            (_, Some(ServerStatus { role: Some(Role::Backup), .. })) => "follower",
            (_, Some(ServerStatus { role: Some(role), .. })) => role.as_str(),
            _ => "silent",
        }
    }

    pub(super) fn revision(&self) -> Option<u64> {
        self.status.as_ref()?.revision
    }

    /// The number of the last heartbeat of its LFD that it has answered. An old LFD counts only those
    /// that it sends.
    pub(super) fn lfd_heartbeat(&self) -> Option<u64> {
        self.lfd.as_ref().map(|lfd| lfd.answered.unwrap_or(lfd.status.heartbeats))
    }

    /// The number of the last heartbeat of the GFD that its LFD has answered.
    pub(super) fn gfd_heartbeat(&self) -> Option<u64> {
        self.lfd.as_ref()?.gfd_heartbeat
    }
}

impl Sample {
    pub(super) fn server(&self, name: Name) -> Option<&Server> {
        self.servers.iter().find(|server| server.name == name)
    }

    pub(super) fn view(&self) -> Option<&View> {
        self.cluster.as_ref()?.view.as_ref()
    }

    pub(super) fn viewed(&self, name: &str) -> Option<&Viewed> {
        self.view()?.members.iter().find(|viewed| viewed.name == name)
    }

    /// Says who leads, votes and learns.
    pub(super) fn membership(&self) -> String {
        let Some(cluster) = &self.cluster else { return "no server answers".to_owned() };
        let learns = |name: &Name| cluster.membership.learners.contains(&name.to_string());
        let learners = listed(&Vec::from_iter(Name::all().filter(learns)));
        format!(
            "primary {}; voters {}; learners {}",
            cluster.primary.as_deref().unwrap_or("none"),
            listed(&voters_in(cluster)),
            if learners.is_empty() { "none" } else { &learners }
        )
    }

    /// Says whether another server may fail.
    pub(super) fn tolerance(&self) -> Option<String> {
        let cluster = self.cluster.as_ref()?;
        let voters = cluster.servers.iter().filter(|member| member.voter == Some(true));
        let votes = voters.clone().filter(|voter| voter.state == Some(ServerState::Alive)).count();
        let tolerance = match spare_votes(votes, voters.count()) {
            _ if cluster.membership.joint => "the voters are changing".to_owned(),
            None => "no quorum, so writes wait".to_owned(),
            Some(0) => "cannot tolerate another failure".to_owned(),
            Some(1) => "can tolerate 1 failure".to_owned(),
            Some(spare) => format!("can tolerate {spare} failures"),
        };
        Some(format!("{} mode; {tolerance}", cluster.mode.as_deref()?))
    }

    pub(super) fn last_delta(&self) -> Option<String> {
        /// A command can have hundreds of kilobytes.
        const LONGEST: usize = 200;
        let LoggedDelta { revision, service, command, .. } = self.delta.as_ref()?;
        Some(clipped(&format!("delta {revision}: {service} {command}"), LONGEST))
    }
}

/// Cuts a text to `width` columns. Users' text becomes ASCII, so it is harmless and its width is known.
pub(super) fn clipped(text: &str, width: usize) -> String {
    let mut plain = String::new();
    for character in text.chars().take(width.saturating_add(1)) {
        match character {
            ' '..='~' => plain.push(character),
            _ => plain.extend(character.escape_default()),
        }
    }
    if plain.len() > width {
        plain.truncate(width.saturating_sub(3));
        plain.push_str(&"..."[..width.min(3)]);
    }
    plain
}

/// Formats a number that may be unknown.
pub(super) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
