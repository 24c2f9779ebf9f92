//! Recent throughput and latency, as one server saw them: `GET /v1/cluster/activity`.

use serde::{Deserialize, Serialize};

/// The parameters of `GET /v1/cluster/activity`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ActivityQuery {
    /// Returns only the samples whose `time_ms` is greater. To poll, pass that of the last sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
}

/// The answer to `GET /v1/cluster/activity`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Activity {
    /// The name of the server that measured the samples.
    pub server: String,
    /// One sample for each whole second, oldest first and without gaps. They cover the last 10
    /// minutes, or the time since the server's start if that is shorter.
    pub samples: Vec<ActivitySample>,
}

/// What a server saw during one second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ActivitySample {
    /// The start of the second on the server's wall clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// How many commands the server applied, whichever server received them.
    pub commands: u64,
    /// The median time from an entry's arrival in this server's log until the server knew that it
    /// is committed, in microseconds. Absent if no entry was committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit_p50_us: Option<u64>,
    /// The 99th percentile of the same time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit_p99_us: Option<u64>,
}
