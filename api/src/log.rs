//! The log of applied commands: `GET /v1/log?from=REVISION&limit=N`.

use std::ops::Deref;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The parameters in the URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct LogQuery {
    /// The first revision of the page; by default the oldest one that is still kept.
    pub from: Option<u64>,
    /// The maximum number of deltas on the page. It is clamped to 1 – 1,000; the default is 100.
    pub limit: Option<u64>,
}

/// A page of the log.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogPage {
    /// The deltas, in the order of their revisions. There may be fewer than `limit` if they are
    /// long.
    pub deltas: Vec<LoggedDelta>,
    /// The oldest revision that is still kept.
    pub oldest: Option<u64>,
    /// The revision at which the next page begins.
    pub next: Option<u64>,
}

/// One delta: a command in the log. A hidden one only has its revision.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LoggedDelta {
    /// The delta's revision.
    pub revision: u64,
    /// The primary's logged time, in milliseconds since 1970; 0 for deltas that `cluster init`
    /// writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// The id of the client's session; 0 or absent without a session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<u64>,
    /// The command's number in the session; 0 or absent without a session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// The name of the service; `session`, `system` or `access` for the machine's own commands, and
    /// `batch` for an atomic batch, whose command is `{"atomic":[…]}` with its items.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// The command, as `{"add":{…}}`; absent if the server does not know it.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub command: Value,
    /// The name of the principal that sent the command, in a cluster with an authority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// Whether the caller may not read the command.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
}

/// A page of the log, with all that a server says about each delta.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "LogPage"))]
#[serde(default)]
#[non_exhaustive]
pub struct DetailedPage {
    /// The deltas, in the order of their revisions. There may be fewer than `limit` if they are
    /// long.
    pub deltas: Vec<DetailedDelta>,
    /// The oldest revision that is still kept.
    pub oldest: Option<u64>,
    /// The revision at which the next page begins.
    pub next: Option<u64>,
}

/// One delta, a command in the log, with its fence. A hidden one only has its revision.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "LoggedDelta"))]
#[non_exhaustive]
pub struct DetailedDelta {
    /// The fields that every server sends.
    #[serde(flatten)]
    pub delta: LoggedDelta,
    /// The fencing token that the command carried, or the highest of several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// All fencing tokens, if the command carried more than one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fences: Vec<u64>,
}

impl Deref for DetailedDelta {
    type Target = LoggedDelta;

    fn deref(&self) -> &LoggedDelta {
        &self.delta
    }
}
