//! Failure detection: the view of the global fault detector (`GET /v1/view`, `GET /v1/view/watch`),
//! and the reports and heartbeats on which the view is based.

use serde::{Deserialize, Serialize};

use crate::words::fixed_words;

/// All servers that were ever reported to the global fault detector.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct View {
    /// The number of the view's last change. Each change increases it by one.
    pub revision: u64,
    /// The servers, sorted by name.
    pub members: Vec<Viewed>,
}

impl View {
    /// The names of the servers that are not dead.
    pub fn alive(&self) -> impl Iterator<Item = &str> {
        self.members.iter().filter(|member| member.state != Health::Dead).map(|member| member.name.as_str())
    }

    /// The server called `name`.
    pub fn member(&self, name: &str) -> Option<&Viewed> {
        self.members.iter().find(|member| member.name == name)
    }
}

/// The answer to `GET /v1/managers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Managers {
    /// The number of replication managers that follow the view.
    pub managers: u64,
}

/// A server in the view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Viewed {
    /// The server's name.
    pub name: String,
    /// The name of its local fault detector.
    pub lfd: String,
    /// The URL of that detector.
    pub lfd_url: String,
    /// The URL at which the server serves clients.
    pub url: String,
    /// Whether the server is alive.
    pub state: Health,
    /// The number of the server's last launch; 0 if it was never launched.
    pub incarnation: u64,
    /// Whether the server is held down: its detector must not launch it.
    pub held: bool,
    /// Whether the local detector is silent. Then `state` is what the global detector finds out
    /// itself.
    pub lfd_silent: bool,
    /// The time since which the server has been in this state, by the global detector's clock, in
    /// milliseconds since 1970.
    pub since_ms: u64,
    /// The host and the data directory of the local detector.
    #[serde(default)]
    pub origin: Origin,
    /// The replica that the server holds; absent while that is not known.
    #[serde(default)]
    pub replica: Option<Replica>,
}

/// A local fault detector's report on its server: the body of `POST /v1/report`, and the answer to
/// a heartbeat of the global fault detector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The detector's name.
    pub lfd: String,
    /// The detector's URL.
    pub lfd_url: String,
    /// A random number that identifies this run of the detector, and the number of the report in
    /// this run. A report is outdated if a later one has arrived.
    pub order: (u64, u64),
    /// The server's name.
    pub name: String,
    /// The URL at which the server serves clients.
    pub url: String,
    /// Whether the server is alive.
    pub state: Health,
    /// The number of the server's last launch; 0 if it was never launched.
    pub incarnation: u64,
    /// Whether the server is held down: its detector must not launch it.
    pub held: bool,
    /// The host and the data directory of the detector.
    #[serde(default)]
    pub origin: Origin,
    /// The replica that the server holds; absent while that is not known.
    #[serde(default)]
    pub replica: Option<Replica>,
}

/// A heartbeat: the parameters in the URL of `GET /healthz` (to a server) and `GET /v1/heartbeat`
/// (to a local detector).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Heartbeat {
    /// The name of the detector that sends the heartbeat.
    pub from: String,
    /// The number of the heartbeat, from 1.
    pub number: u64,
}

fixed_words! {
    /// Whether a process is alive.
    Health {
        /// The process answers heartbeats.
        Alive = "alive",
        /// The process has missed heartbeats, but not yet enough to act on.
        Suspect = "suspect",
        /// The process has exited, or has missed too many heartbeats.
        Dead = "dead",
    }
}

/// The host and the data directory for which a local fault detector runs. The fields are empty where
/// they are unknown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Origin {
    /// The host's name.
    pub host: String,
    /// The host's boot id.
    pub boot: String,
    /// The absolute path of the server's data directory.
    pub dir: String,
}

/// The identity of a server's replica, as the server itself reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Replica {
    /// The Raft node id.
    pub node_id: u64,
    /// The cluster's id: 32 hexadecimal digits.
    pub cluster_id: String,
    /// Whether the replica is still a member of the cluster.
    pub standing: Standing,
}

fixed_words! {
    /// Whether a server considers itself a member of its cluster.
    Standing {
        /// The server does not know of a removal.
        Member = "member",
        /// The server knows that it was removed from the cluster.
        Removed = "removed",
    }
}
