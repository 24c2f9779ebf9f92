//! Sessions: `POST /v1/sessions`, `POST /v1/sessions/{id}/keepalive`, `DELETE /v1/sessions/{id}`; and
//! for administrators, `GET` and `POST /v1/cluster/sessions`.

use serde::{Deserialize, Serialize};

/// The body of `POST /v1/sessions`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "SessionRequest"))]
#[serde(deny_unknown_fields)]
pub struct Open {
    /// A name for the session. Until the session expires, a later request with the same name gets
    /// the same session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The time in milliseconds after which the session expires if its client sends nothing. If
    /// this is absent, the cluster chooses the time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// A session, as its client sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Session {
    /// The id of the session, from 1.
    pub session: u64,
    /// The sequence for the next command in the session.
    pub next_sequence: u64,
    /// The time in milliseconds after which the session expires if its client sends nothing.
    pub ttl_ms: Option<u64>,
}

/// Maximum number of sessions that one request of an administrator lists or closes.
pub const MAX_SESSIONS_PER_REQUEST: usize = 1_000;

/// The parameters of `GET /v1/cluster/sessions`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SessionQuery {
    /// Only the sessions of the token with this name.
    pub owner: Option<String>,
    /// Only sessions with a higher id.
    pub after: Option<u64>,
    /// Maximum number of sessions. It is clamped to 1 – 1,000; the default is 100.
    pub limit: Option<u32>,
}

/// The answer to `GET /v1/cluster/sessions`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct SessionPage {
    /// The sessions, sorted by id.
    pub sessions: Vec<OpenSession>,
    /// The value of `after` for the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// The number of all open sessions in the cluster.
    pub open: u64,
    /// All tokens that hold sessions. The one with the most comes first.
    pub owners: Vec<SessionOwner>,
}

/// A session, as administrators see it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct OpenSession {
    /// The id that its client sends in `Quorate-Session`.
    pub session: u64,
    /// The name that its client gave it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The name of the token that opened it; absent in a cluster that is not secured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The time in milliseconds after which it expires if its client sends nothing.
    pub ttl_ms: u64,
    /// The logged time of its last request, in milliseconds since 1970.
    pub last_used_ms: u64,
}

/// A token that holds sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct SessionOwner {
    /// The name of the token, or `#7` if it ended so long ago that only its id is known.
    pub name: String,
    /// The number of its open sessions.
    pub sessions: u64,
}

/// The body of `POST /v1/cluster/sessions`, such as `{"close":{"sessions":[17]}}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum CloseSessions {
    /// Closes these sessions, or none if one of them is not open.
    Close {
        /// 1 to 1,000 ids.
        sessions: Vec<u64>,
    },
    /// Closes up to 1,000 sessions of a token. Repeat it while some are left.
    CloseAll {
        /// The name of the token.
        owner: String,
    },
}

/// The answer to `POST /v1/cluster/sessions`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct SessionsClosed {
    /// The number of sessions that this request has closed.
    pub closed: u64,
    /// After `close_all`: the number of sessions that the token still has.
    pub left: u64,
}
