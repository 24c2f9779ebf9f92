//! The processes of a cluster that `quorate dev` has started, and `POST /v1/cluster/dev`, which
//! kills, pauses, resumes or starts one.

use serde::{Deserialize, Serialize};

use crate::words::words;

/// A process of a `quorate dev` cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DevProcess {
    /// Its name: a server (`S1`, `W`), a detector (`LFD1`, `LFDW`, `GFD`) or the manager (`RM`).
    pub name: String,
    /// The URL of its HTTP port.
    pub url: String,
    /// Whether it is a server. A server stays in this list after the manager has removed it.
    pub is_server: bool,
    /// What the operating system says about it.
    pub state: ProcessState,
    /// The actions that fit its state.
    pub actions: Vec<DevCommand>,
}

impl DevProcess {
    /// Describes a process that is not a server, and has no actions.
    pub fn new(name: impl Into<String>, url: impl Into<String>, state: ProcessState) -> Self {
        Self { name: name.into(), url: url.into(), is_server: false, state, actions: Vec::new() }
    }
}

words! {
    /// Whether a process runs.
    ProcessState {
        /// The process exists, and is not paused.
        Running = "running",
        /// The process was stopped with SIGSTOP.
        Paused = "paused",
        /// There is no such process.
        Down = "down",
    }
}

words! {
    /// What `quorate dev` can do to a process.
    DevAction {
        /// Sends SIGKILL. The detectors restart a server.
        Kill = "kill",
        /// Sends SIGKILL to a server, and keeps it down until `start`.
        KillStay = "kill_stay",
        /// Sends SIGSTOP.
        Pause = "pause",
        /// Sends SIGCONT.
        Resume = "resume",
        /// Starts the process again.
        Start = "start",
    }
}

/// An action, and the command line that does the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DevCommand {
    /// The value for `POST /v1/cluster/dev`.
    pub action: DevAction,
    /// The command line, such as `quorate dev kill S1 --stay`.
    pub command: String,
}

impl DevCommand {
    /// Combines an action with its command line.
    pub fn new(action: DevAction, command: impl Into<String>) -> Self {
        Self { action, command: command.into() }
    }
}

/// The body of `POST /v1/cluster/dev`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DevRequest {
    /// What to do.
    pub action: DevAction,
    /// The name of the process. It must not be the server that gets the request.
    pub name: String,
}

impl DevRequest {
    /// Creates the request to do `action` to the process called `name`.
    pub fn new(action: DevAction, name: impl Into<String>) -> Self {
        Self { action, name: name.into() }
    }
}

/// The answer to `POST /v1/cluster/dev`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct DevDone {
    /// What `quorate dev` has printed, such as `Resumed S1.`
    pub report: String,
    /// When the command had finished, on the server's wall clock, in milliseconds since 1970.
    pub time_ms: u64,
}
