//! The health of the cluster in one answer: `GET /v1/cluster/overview`. The dashboard polls it.

use serde::{Deserialize, Serialize};

use crate::backup::BackupStatus;
use crate::cluster::{AbsentServer, ClusterStatus};
use crate::dev::DevProcess;
use crate::doctor::Finding;
use crate::manager::ManagerStatus;

/// The answer to `GET /v1/cluster/overview`: the cluster as the server that answers sees it. That
/// server needs no majority for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Overview {
    /// The name of the server that answers.
    pub server: String,
    /// Its wall clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// Whether there is a primary that answers and can commit, and it and a majority of the voters
    /// have room on their disks.
    pub writable: bool,
    /// How many more voters can fail at once before the majority is lost. If it is lost already,
    /// the number is negative: that many voters must come back.
    pub tolerated_failures: i64,
    /// What is wrong now, and what to do: those of the doctor's findings that need no measurements.
    /// Errors come first.
    pub findings: Vec<Finding>,
    /// The answer to `GET /v1/cluster`.
    pub cluster: ClusterStatus,
    /// What the manager sees and plans. Absent if it does not answer, or if the server does not know
    /// its address: it does with `quorate node` and `quorate dev`.
    pub manager: Option<ManagerStatus>,
    /// The answer to `GET /v1/cluster/backups`; absent without `cluster=read` or a diagnosis token.
    pub backups: Option<BackupStatus>,
    /// The time since the archive last had every change; absent without an archive, or without `backups`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_age_ms: Option<u64>,
    /// All processes, if `quorate dev` has started the cluster. Otherwise this is absent, and
    /// `POST /v1/cluster/dev` does not exist.
    pub dev: Option<Vec<DevProcess>>,
    /// The servers that are missing, including those that the manager has replaced; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<AbsentServer>,
    /// The version and the memory of each member.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub processes: Vec<ServerProcess>,
}

/// The process of a member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ServerProcess {
    /// The server's name.
    pub name: String,
    /// The version of its program, such as `0.3.0`; absent if it does not answer.
    pub version: Option<String>,
    /// Its answer to `GET /v1/cluster/memory`.
    #[serde(flatten)]
    pub memory: Memory,
}

/// The answer to `GET /v1/cluster/memory`. A value is absent if it is not known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "ServerMemory"))]
#[serde(default)]
#[non_exhaustive]
pub struct Memory {
    /// The resident memory of the server's process, without the page cache.
    pub memory_bytes: Option<u64>,
    /// The memory of the machine, or the limit of the process's cgroup if that is lower.
    pub memory_limit_bytes: Option<u64>,
}
