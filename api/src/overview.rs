//! The health of the cluster in one answer: `GET /v1/cluster/overview`. The dashboard polls it.

use serde::{Deserialize, Serialize};

use crate::backup::BackupStatus;
use crate::cluster::ClusterStatus;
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
    /// Whether there is a primary that answers, can commit, and has room on its disk.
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
    /// The answer to `GET /v1/cluster/backups`; absent if the caller lacks `cluster=read`.
    pub backups: Option<BackupStatus>,
    /// All processes, if `quorate dev` has started the cluster. Otherwise this is absent, and
    /// `POST /v1/cluster/dev` does not exist.
    pub dev: Option<Vec<DevProcess>>,
}
