//! Errors (`application/problem+json`).

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::lenient::{null_is_value, or_absent};
use crate::watch::Position;

/// An error response: the cause, what to do next, and whether the command may have been applied.
///
/// A field that is absent or has an unexpected type stays empty. So the JSON of any other program
/// can be parsed too, and then has an empty `code`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(description = "An error response."))]
#[serde(default)]
pub struct Problem {
    /// The kind of the error, for programs.
    #[serde(deserialize_with = "or_absent")]
    pub code: Cow<'static, str>,
    /// The cause and what to do next, for people.
    #[serde(deserialize_with = "or_absent")]
    pub detail: String,
    /// The HTTP status of the error, if it is that of a command in an independent or atomic batch.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// `not_applied`, or `unknown` if this attempt may have applied the command.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    /// The URL of the primary, if the request should go there.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub primary: Option<String>,
    /// How long to wait before a retry, in milliseconds.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The code of the refusal if one of the server's hooks refused the command. Unlike a service's
    /// refusal, it is not stored: the server runs the hook again for a retry.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub hook: Option<String>,
    /// The code of the refusal if the service refused the command, such as `compare_failed`. It is
    /// stored like a reply, so a retry gets the same refusal.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The current value, after a failed compare. `null` means that there is no value.
    #[serde(deserialize_with = "null_is_value", skip_serializing_if = "Option::is_none")]
    pub current: Option<Value>,
    /// The first position after which a watch can begin, with the code `compacted`.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub oldest: Option<Position>,
}

/// Whether a failed attempt may have applied its command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The command was certainly not applied.
    NotApplied,
    /// The command may have been applied, or may still be.
    #[serde(other)]
    Unknown,
}

/// The error codes. Each one is documented with its usual HTTP status.
pub mod code {
    /// 400, or another 4xx: the request is malformed.
    pub const BAD_REQUEST: &str = "bad_request";
    /// 401: the cluster needs a token, and the request has none, or one that is not valid.
    pub const UNAUTHENTICATED: &str = "unauthenticated";
    /// 403: the token does not permit the request. The error names the missing permission.
    pub const FORBIDDEN: &str = "forbidden";
    /// 403: the request comes from a web page of another origin.
    pub const FOREIGN_ORIGIN: &str = "foreign_origin";
    /// 404: the path, or an object that the request names, does not exist.
    pub const NOT_FOUND: &str = "not_found";
    /// 404: the server has no service of this name.
    pub const UNKNOWN_SERVICE: &str = "unknown_service";
    /// 404: the request needs a server, but a detector, a manager or a front end received it.
    pub const NOT_A_SERVER: &str = "not_a_server";
    /// 409: the service or the cluster refuses the request.
    pub const REFUSED: &str = "refused";
    /// 409: the client has already acknowledged the reply to this sequence, so it is no longer
    /// kept.
    pub const SEQUENCE_ACKED: &str = "sequence_acked";
    /// 409: the sequence was already used for another command.
    pub const SEQUENCE_REUSED: &str = "sequence_reused";
    /// 409: the request is for another cluster.
    pub const WRONG_CLUSTER: &str = "wrong_cluster";
    /// 410: the session does not exist, or has expired.
    pub const SESSION_EXPIRED: &str = "session_expired";
    /// 410: some events after the requested position are no longer kept.
    pub const COMPACTED: &str = "compacted";
    /// 412: the membership or the settings have changed since the version that the request names.
    pub const CHANGED: &str = "changed";
    /// 413: the body, the batch or a value is too large.
    pub const TOO_LARGE: &str = "too_large";
    /// 421: this server serves no clients, because it is a witness, or a backup in passive mode.
    pub const NOT_PRIMARY: &str = "not_primary";
    /// 421: the request's `Host` is not a name that the process accepts.
    pub const WRONG_HOST: &str = "wrong_host";
    /// 429 or 503: the process has reached a limit. Retry later.
    pub const OVERLOADED: &str = "overloaded";
    /// 500: an internal error of the server.
    pub const FAILED: &str = "failed";
    /// 500: a service or a hook has panicked. A retry would panic too.
    pub const PANICKED: &str = "panicked";
    /// 503: no primary is known.
    pub const NO_PRIMARY: &str = "no_primary";
    /// 503: the server has not caught up yet.
    pub const NOT_READY: &str = "not_ready";
    /// 503: the server is shutting down.
    pub const SHUTTING_DOWN: &str = "shutting_down";
    /// 504: the request took longer than its time limit.
    pub const TIMEOUT: &str = "timeout";
    /// 504: the command was applied, but fewer servers have it on disk than `Quorate-Copies` asks
    /// for. A retry with the same session and sequence waits again.
    pub const TOO_FEW_COPIES: &str = "too_few_copies";
    /// 507: the disk has less free space than its reserve, so the server refuses writes.
    pub const DISK_FULL: &str = "disk_full";
    /// 400: a client has sent its request to the port for other servers.
    pub const PEER_PORT: &str = "peer_port";
    /// 400: a client has sent its request without TLS to a port that requires it.
    pub const TLS_REQUIRED: &str = "tls_required";
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(body: Value) -> Problem {
        serde_json::from_value(body).unwrap()
    }

    #[test]
    fn a_field_of_an_unexpected_type_counts_as_absent() {
        let problem =
            read(json!({"code": 7, "detail": "d", "outcome": [], "retry_after_ms": "soon", "x": 1}));
        assert_eq!(problem, Problem { detail: "d".to_owned(), ..Problem::default() });
    }

    #[test]
    fn an_outcome_of_a_later_version_is_unknown() {
        assert_eq!(read(json!({"outcome": "half_applied"})).outcome, Some(Outcome::Unknown));
        assert_eq!(read(json!({"outcome": "not_applied"})).outcome, Some(Outcome::NotApplied));
    }

    #[test]
    fn an_absent_current_value_differs_from_null() {
        assert_eq!(read(json!({"current": null})).current, Some(Value::Null));
        assert_eq!(read(json!({})).current, None);
    }

    #[test]
    fn the_oldest_position_is_a_text_or_a_revision() {
        assert_eq!(read(json!({"oldest": "7.2"})).oldest, Some(Position { revision: 7, event: Some(2) }));
        assert_eq!(read(json!({"oldest": 7})).oldest, Some(Position::after(7)));
    }
}
