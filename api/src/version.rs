//! Versions and upgrades: `GET /v1/cluster/version` and `POST /v1/cluster/finalize`.

use serde::{Deserialize, Serialize};

/// The versions of the cluster and of its members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClusterVersion {
    /// The cluster version that was finalized.
    pub version: u32,
    /// The program of each member.
    pub servers: Vec<ServerVersion>,
    /// What at least one program supports, but the cluster has not finalized.
    pub pending: Vec<String>,
    /// Why the upgrade cannot be finalized now: one sentence for each server.
    pub obstacles: Vec<String>,
}

/// The program of one member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ServerVersion {
    /// The server's name.
    pub name: String,
    /// The version of the program, such as `0.2.0`; absent if the server does not answer.
    pub build: Option<String>,
    /// The highest cluster version that the program supports.
    pub supports: Option<u32>,
}

/// The body of `POST /v1/cluster/finalize`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Finalize {
    /// Also turns the setting `limit-by-memory` off, for data that would exceed that limit.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_memory_limit: bool,
}
