//! A local fault detector: `GET /v1/lfd`, `POST /v1/launch`, `POST /v1/stop`, `POST /v1/hold`.

use serde::{Deserialize, Serialize};

use crate::view::{Health, Report};

/// The answer to `GET /v1/lfd`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LfdStatus {
    /// The detector's name.
    pub name: String,
    /// The URL of the global detector that it reports to.
    pub gfd: String,
    /// When the detector launches its server again after an exit.
    pub restart: Restart,
    /// The server's process id; absent while the server is not running.
    pub pid: Option<u32>,
    /// How many heartbeats the detector has sent.
    pub heartbeats: u64,
    /// The time since the last contact with the global detector, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gfd_silent_ms: Option<u64>,
    /// Why the global detector refuses this detector's reports; absent if it accepts them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// The latest report on the server.
    pub server: Report,
}

/// The answer to `GET /v1/lfd`, with the heartbeats on which the detector bases its report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DetailedLfdStatus {
    /// The fields that every detector sends.
    #[serde(flatten)]
    pub status: LfdStatus,
    /// The number of the last heartbeat that the server has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answered: Option<u64>,
    /// The number of the global detector's last heartbeat; absent if none has arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gfd_heartbeat: Option<u64>,
    /// The last 16 changes of the server's health, oldest first.
    #[serde(default)]
    pub changes: Vec<HealthChange>,
}

impl From<LfdStatus> for DetailedLfdStatus {
    fn from(status: LfdStatus) -> Self {
        Self { status, answered: None, gfd_heartbeat: None, changes: Vec::new() }
    }
}

/// A local fault detector has found its server alive, suspect or dead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HealthChange {
    /// The time of the change, by the detector's clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// The server's health from then on.
    pub state: Health,
    /// The number of the last heartbeat that the server had answered; 0 if it had answered none.
    pub answered: u64,
    /// Whether the server's process has exited. The detector then waits for no heartbeat.
    pub exited: bool,
}

impl HealthChange {
    /// Combines all fields.
    pub fn new(time_ms: u64, state: Health, answered: u64, exited: bool) -> Self {
        Self { time_ms, state, answered, exited }
    }
}

/// When a local fault detector launches its server again after an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Restart {
    /// The detector launches the server at once.
    Always,
    /// The detector waits for a command from the replication manager or an operator.
    OnCommand,
    /// The detector waits for a command from an operator.
    Never,
}

/// The body of `POST /v1/launch`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Launch {
    /// Launch the server only if its last launch has this number. If this is absent, the request
    /// comes from an operator, and also releases a server that is held down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
}

/// The answer to `POST /v1/launch`, `POST /v1/stop` and `POST /v1/hold`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// What the detector has done, such as `held`.
    pub done: String,
}
