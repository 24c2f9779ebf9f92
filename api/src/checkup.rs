//! What a server measures for `quorate doctor`: `POST /v1/cluster/checkup`.

use serde::{Deserialize, Serialize};

/// One server's measurements. A value is absent if it does not apply, or cannot be measured.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
