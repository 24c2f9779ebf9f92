//! The members of a cluster with the addresses of their detectors (`/v1/cluster/nodes`). Each
//! `quorate node` publishes its own addresses, and finds the other nodes here.

use serde::{Deserialize, Serialize};

/// The path for both `GET` and `POST`.
pub const PATH: &str = crate::paths::cluster::NODES;

/// The answer to `GET` and `POST /v1/cluster/nodes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Nodes {
    /// The members that the answering server knows, sorted by name. If a name has two replicas, only
    /// the newer one is listed. Empty while a new server waits for its first membership.
    pub nodes: Vec<Node>,
}

/// A member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Node {
    /// The name of its server.
    pub name: String,
    /// The Raft node id of its server.
    pub node_id: u64,
    /// The URL at which clients reach its server.
    pub url: String,
    /// The `HOST:PORT` at which the other servers reach its server.
    pub peer: String,
    /// Whether its server is a witness.
    pub witness: bool,
    /// Absent until the node has published them, and for a server that no node runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detectors: Option<Detectors>,
}

/// The URLs of a node's detectors and manager, such as `https://10.0.0.1:8201`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Detectors {
    /// The local fault detector.
    pub lfd: String,
    /// The global fault detector.
    pub gfd: String,
    /// The replication manager.
    pub rm: String,
}

impl Detectors {
    /// Combines the three URLs.
    pub fn new(lfd: impl Into<String>, gfd: impl Into<String>, rm: impl Into<String>) -> Self {
        Self { lfd: lfd.into(), gfd: gfd.into(), rm: rm.into() }
    }
}

/// The body of `POST /v1/cluster/nodes`, which a node sends to its own server. The request is
/// idempotent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "NodeAddresses"))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Publish {
    /// The name of the node's server. Any other server refuses the request.
    pub name: String,
    /// The addresses to store.
    pub detectors: Detectors,
}

impl Publish {
    /// Creates the request of the node whose server is called `name`.
    pub fn new(name: impl Into<String>, detectors: Detectors) -> Self {
        Self { name: name.into(), detectors }
    }
}
