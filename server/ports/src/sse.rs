//! What all streams of server-sent events (SSE) share.

use axum::http::header::{HeaderName, HeaderValue};
use serde::Deserialize;

/// The header that keeps a proxy such as nginx from buffering events.
pub const UNBUFFERED: [(HeaderName, HeaderValue); 1] =
    [(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"))];

/// The event names that a stream uses (`events=…`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Events {
    /// The name of an event is its topic.
    #[default]
    Topic,
    /// Events have no name. An `EventSource` then passes all of them to `onmessage`.
    Message,
}
