//! The calls of users' services that have failed in a dry run: `GET /v1/cluster/panics`.

use serde::{Deserialize, Serialize};

/// The answer to `GET /v1/cluster/panics`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Panics {
    /// One for each callback that has failed at the finalized version of its service.
    pub panics: Vec<LastPanic>,
}

/// How often a callback of a service has failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PanicCount {
    /// The name of the service.
    pub service: String,
    /// `apply`, `tick`, `session_ended`, `next_deadline` or `next_uptime_deadline`.
    pub callback: String,
    /// The number of failed calls at the finalized version of the service.
    pub count: u64,
    /// The logged time of the last one, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// The last failed call of a callback. It contains users' data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LastPanic {
    /// The callback, and its count.
    #[serde(flatten)]
    pub of: PanicCount,
    /// What was running, such as `the command take`.
    pub during: String,
    /// The revision at which the servers have skipped the call.
    pub revision: u64,
    /// The first 512 bytes of the panic's message, or why else the call has failed.
    pub cause: String,
    /// Lines that repeat the call in a golden script.
    pub script: String,
}
