//! The errors that a [`Node`](crate::node::Node) returns to its callers and to its peers.

use serde::{Deserialize, Serialize};

use crate::failure::os_error_in;

/// A part of the refusal of a server whose name or address is in use. It belongs to the peer protocol:
/// released servers send no code for this case, and could not decode a new one.
pub(crate) const NAME_TAKEN: &str = "is already a live member";
/// The refusal of the second step of a CA rotation, if all servers have taken it. It has no code either.
pub const NOT_REPLACING: &str = "the authority is not being replaced: begin with `quorate cluster ca rotate`";

/// What a failed attempt may have done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attempt {
    /// The attempt changed nothing.
    NotApplied,
    /// The request may have been applied, or may still be applied later.
    Unknown,
}

/// The kind of a [`NodeError`]. Append variants only: peers send them as numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// Too many requests are waiting on this server.
    Overloaded,
    /// No primary is known, or the primary has no majority.
    NoPrimary,
    /// This server is not the primary, or no longer is.
    NotPrimary,
    /// This server cannot serve yet: for example, it has not caught up with the cluster.
    NotReady,
    /// This server is shutting down.
    ShuttingDown,
    /// The time limit of the request has passed.
    Timeout,
    /// The free disk space is below the reserve.
    DiskFull,
    /// The compare-and-set failed, because the membership or the settings have changed since.
    Changed,
    /// The request is malformed or contradictory.
    BadRequest,
    /// No member has the given name.
    NotFound,
    /// The request is valid, but carrying it out now would harm the cluster.
    Refused,
    /// An internal failure. Usually this server is about to stop.
    Failed,
    /// The request was addressed to another server or another cluster.
    Misdirected,
    /// This server serves no clients, because it is a witness, or a follower in passive mode.
    NotServing,
}

/// An error of a node: the cause, what the attempt may have done, and where to retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{detail}")]
pub struct NodeError {
    /// The kind of the error, for programs.
    pub code: Code,
    /// The cause and what to do about it, for people.
    pub detail: String,
    /// What this attempt may have done.
    pub attempt: Attempt,
    /// The URL of the primary, when it is known and the request should go there.
    pub primary: Option<String>,
    /// How long to wait before the next attempt, in milliseconds.
    pub retry_after_ms: Option<u64>,
}

impl NodeError {
    /// An error of an attempt that changed nothing.
    pub fn not_applied(code: Code, detail: impl Into<String>) -> Self {
        let attempt = Attempt::NotApplied;
        let detail = detail.into();
        Self { code, detail, attempt, primary: None, retry_after_ms: None }
    }

    /// An error of an attempt whose outcome is unknown.
    pub fn unknown(code: Code, detail: impl Into<String>) -> Self {
        Self { attempt: Attempt::Unknown, ..Self::not_applied(code, detail) }
    }

    /// The error for a request that this server cannot finish, because it has failed.
    ///
    /// Of the `cause`, it repeats only an error of the operating system. The rest is for the log: the message of a
    /// panic, or the key of a damaged row, can quote data that the caller must not read.
    pub fn failed(attempt: Attempt, cause: impl ToString) -> Self {
        let os_error = os_error_in(&cause.to_string()).map(|error| format!(": {error}")).unwrap_or_default();
        let detail = format!("this server has failed{os_error}. Its log has the cause; use another server");
        Self { attempt, ..Self::not_applied(Code::Failed, detail) }
    }

    /// Marks the outcome as unknown, because an earlier part of the same request has been applied.
    #[must_use]
    pub fn after_a_part(self) -> Self {
        Self { attempt: Attempt::Unknown, ..self }
    }

    /// Adds the URL of the primary.
    #[must_use]
    pub fn with_primary(mut self, url: Option<String>) -> Self {
        self.primary = url;
        self
    }

    /// Adds how long to wait before the next attempt, in milliseconds.
    #[must_use]
    pub fn retry_after(mut self, ms: u64) -> Self {
        self.retry_after_ms = Some(ms);
        self
    }
}
