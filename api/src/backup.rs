//! Backups: `GET` and `POST /v1/cluster/backups`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The body of `POST /v1/cluster/backups`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateBackup {
    /// An absolute path on the server's machine, a `file://` URL or an `s3://` URL.
    pub to: String,
    /// Also write the backup if the server cannot catch up with a majority. It may then lack acknowledged
    /// writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// The answer to `POST /v1/cluster/backups`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "BackupCreated"))]
#[serde(default)]
pub struct Created {
    /// The new backup.
    pub backup: Backup,
    /// The name of the server that wrote it.
    pub server: String,
    /// Whether a majority confirmed that the backup has every write acknowledged before the request.
    pub current: bool,
}

/// A complete backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Backup {
    /// Its path or URL.
    pub location: String,
    /// The size of its compressed blocks.
    pub bytes: u64,
    /// What it contains.
    pub manifest: Manifest,
}

/// What a backup contains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Manifest {
    /// The version of the backup's format.
    pub format: u32,
    /// The id of the cluster: 32 hexadecimal digits.
    pub cluster_id: String,
    /// The last revision in the backup.
    pub revision: u64,
    /// The state hash at that revision: 32 hexadecimal digits.
    pub state_hash: String,
    /// The services that a program needs to restore the backup, with their versions.
    pub services: BTreeMap<String, u32>,
    /// When the server took the snapshot, in milliseconds since 1970.
    pub time_ms: u64,
    /// The number of the scheduled run; absent if somebody requested the backup.
    pub run: Option<u64>,
}

/// The answer to `GET /v1/cluster/backups`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupStatus {
    /// The location of the schedule, or else that of the last backup.
    pub to: Option<String>,
    /// The interval of the schedule; absent without a schedule.
    pub every_ms: Option<u64>,
    /// The age of the newest verified backup; absent if there is none.
    pub age_ms: Option<u64>,
}
