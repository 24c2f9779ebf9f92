//! What a server measures for `quorate doctor`: `POST /v1/cluster/checkup`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::panics::PanicCount;

/// The whole answer to `POST /v1/cluster/checkup`. A value is absent if it does not apply, or if the
/// server is too old to measure it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "CheckupReport"))]
#[serde(default)]
#[non_exhaustive]
pub struct Report {
    /// The measurements that all versions report.
    #[serde(flatten)]
    pub checkup: Checkup,
    /// Set if the server does not find the newest scheduled backup: the location of the schedule.
    pub backup_missing_in: Option<String>,
    /// The time since the archive last had every change; absent without an archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_age_ms: Option<u64>,
    /// What is wrong with the server's health, by the names of the causes, such as `slow_reads`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub health_causes: Vec<String>,
    /// The damage that the server has found in its tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// Seconds until its `--http-cert` expires; negative afterwards.
    pub http_certificate_secs: Option<i64>,
    /// The checkpoint at which the voters' state hashes differ, if none can get a majority.
    pub no_majority_at: Option<u64>,
    /// The resident memory of the process.
    pub memory_bytes: Option<u64>,
    /// `--memory`, or else the memory of the machine, or the limit of the process's cgroup if that is lower.
    pub memory_limit_bytes: Option<u64>,
    /// The bytes that `max-state-size` counts.
    pub state_bytes: Option<u64>,
    /// The value of `max-state-size`.
    pub state_limit_bytes: Option<u64>,
    /// The memory that the rows take, by an estimate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_memory_bytes: Option<u64>,
    /// The memory that they may take: the cluster's limit, or less if this server has less memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_memory_limit_bytes: Option<u64>,
    /// Whether the cluster refuses new data because its voters use far more memory than the rows need.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub memory_is_wasted: bool,
    /// The fullest share of idempotency keys; absent if there are no keys, or if the data has no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_keys: Option<IdempotencyShare>,
    /// Up to 20 names that have both a counter and a register.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shared_names: Vec<String>,
    /// The callbacks of users' services that have failed in the last 24 hours.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub panics: Vec<PanicCount>,
    /// Why the last DNS look-up of a member has failed, by the member's name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dns_errors: BTreeMap<String, String>,
    /// The members that the `--peers` of its node lack.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unlisted_members: Vec<String>,
    /// Why the `--secret-file` of its node would not let it join again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_error: Option<String>,
    /// Why the `--restore-from` of its node, or else the location of the schedule, would not restore
    /// this cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_error: Option<String>,
    /// The id of the original, if this cluster was restored, and has not replaced it in all backup
    /// locations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unconfirmed_restore_of: Option<String>,
    /// On the primary: the location of the schedule, if it ignores `If-None-Match` on a write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unconditional_writes_in: Option<String>,
    /// Whether its node has `--restore-from` and `--restore-mode auto`; absent if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restores_unattended: bool,
    /// On the primary: how far the logged time is ahead of the wall clocks of a majority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logged_time_ahead_ms: Option<u64>,
    /// On the primary: why some job schedules do not fire, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub schedule_errors: BTreeMap<String, String>,
}

/// The room for the idempotency keys of one token.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct IdempotencyShare {
    /// Whose keys they are, as text for people.
    pub owner: String,
    /// What the keys and their replies count.
    pub bytes: u64,
    /// Beyond this, the cluster refuses new keys. It shrinks as other data grows.
    pub limit_bytes: u64,
}

/// One server's measurements. A value is absent if it does not apply, or cannot be measured.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Checkup {
    /// The server's name.
    pub name: String,
    /// Its connections to the other members.
    pub links: Vec<Link>,
    /// The 99th percentile of the time to write and sync a block.
    pub fsync_p99_us: Option<u64>,
    /// Why the server could not measure that.
    pub disk_error: Option<String>,
    /// Free bytes on its disk.
    pub disk_free: Option<u64>,
    /// The server rejects writes if fewer bytes are free.
    pub disk_reserve: u64,
    /// How many more files the disk can hold.
    pub inodes_free: Option<u64>,
    /// How many more files and connections the process may open.
    pub descriptors_free: Option<u64>,
    /// The value of `--heartbeat`.
    pub heartbeat_ms: u64,
    /// The value of `--election-timeout`.
    pub election_timeout_ms: u64,
    /// How long its certificate remains valid.
    pub certificate_secs: Option<u64>,
    /// The number of replication managers that follow its global fault detector.
    pub managers: Option<u64>,
    /// Why that detector did not answer.
    pub detector_error: Option<String>,
    /// Why the server cannot write scheduled backups.
    pub backup_error: Option<String>,
}

/// The connection from one member to another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Link {
    /// The name of the other member.
    pub name: String,
    /// Its peer address.
    pub peer: String,
    /// Why it does not answer.
    pub error: Option<String>,
    /// The shortest of several round trips.
    pub round_trip_us: Option<u64>,
    /// How far its wall clock is ahead; negative if it is behind.
    pub clock_offset_ms: Option<i64>,
}
