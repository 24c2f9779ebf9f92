//! The notice with which a local fault detector starts a failover (`POST /v1/cluster/deaths`).

use serde::{Deserialize, Serialize};

/// States that the process of a primary has ended. If it has not, lease reads can be stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DeathNotice {
    /// The Raft node id of its replica.
    pub node_id: u64,
    /// The Raft term in which it led. A server that is in another term ignores the notice.
    pub term: u64,
}

impl DeathNotice {
    /// Creates the notice for the primary of `term`.
    pub fn new(node_id: u64, term: u64) -> Self {
        Self { node_id, term }
    }
}

/// The answer to the notice of a death.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Succession {
    /// Whether this server stands for election because of the notice.
    pub stands: bool,
}
