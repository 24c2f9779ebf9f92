//! Replies to commands (`POST /v1/{service}/{command}`) and answers to queries
//! (`GET /v1/{service}/{query}`).

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The code of the refusal of a command whose fencing token belongs to no grant that is held.
pub const FENCED: &str = "fenced";
/// Maximum number of fencing tokens of a command or of an atomic batch.
pub const MAX_FENCES: usize = 16;
/// The URL query of a command that must have the header `Quorate-Fence`. A server refuses the command
/// if the header is missing, and so does a server that does not know fences.
pub const FENCED_QUERY: &str = "fenced";
/// The field of a query that says for how many milliseconds a server may hold it (a *long poll*).
pub const WAIT_MS: &str = "wait_ms";
/// The longest time for which a server holds a query.
pub const MAX_WAIT: Duration = Duration::from_secs(60);

/// A service's reply or answer, with its revision.
///
/// In JSON, this is one object with the service's own fields and those of this type.
///
/// ```
/// use quorate_api::service::Stamped;
/// use serde::Deserialize;
///
/// #[derive(Deserialize)]
/// struct Counter {
///     value: i64,
/// }
///
/// let answer: Stamped<Counter> = serde_json::from_str(r#"{"value":12,"revision":42}"#)?;
/// assert_eq!((answer.data.value, answer.revision), (12, 42));
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamped<T> {
    /// The service's own fields.
    #[serde(flatten)]
    pub data: T,
    /// The revision of the command, or the revision at which the query was answered.
    pub revision: u64,
    /// The maximum age of the answer in milliseconds, for a stale read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
}
