//! Watches: `GET /v1/watch` streams the events of services as server-sent events.

use std::fmt;
use std::str::FromStr;

use serde::de::{self, Deserialize, Deserializer, Visitor};
use serde::{Serialize, Serializer};
use serde_json::Value;

/// The position of an event: the revision of its delta, and its number among the delta's events.
///
/// It is written as `REVISION.N`, or as `REVISION` alone, which means all events of that delta.
///
/// ```
/// use quorate_api::watch::Position;
///
/// let position: Position = "42.3".parse()?;
/// assert_eq!((position.revision, position.event), (42, Some(3)));
/// assert_eq!(Position::after(42).to_string(), "42");
/// # Ok::<(), String>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The revision of the delta that emitted the event.
    pub revision: u64,
    /// The number of the event within the delta, from 0; absent for the position after all its
    /// events.
    pub event: Option<u32>,
}

impl Position {
    /// The position after all events of a revision.
    pub fn after(revision: u64) -> Self {
        Self { revision, event: None }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.event {
            Some(event) => write!(f, "{}.{event}", self.revision),
            None => write!(f, "{}", self.revision),
        }
    }
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = match text.split_once('.') {
            Some((revision, event)) => whole(revision).zip(whole(event).map(Some)),
            None => whole(text).map(|revision| (revision, None)),
        };
        let (revision, event) = parsed.ok_or_else(|| {
            format!("`{text}` is not a position; expected REVISION or REVISION.N, such as 42 or 42.1")
        })?;
        Ok(Self { revision, event })
    }
}

/// Parses a number that consists only of digits. Rust's own parser would accept a plus sign too.
fn whole<T: FromStr>(text: &str) -> Option<T> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    if digits { text.parse().ok() } else { None }
}

impl Serialize for Position {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Position {
    /// Accepts a string, or a revision as a number.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextOrRevision;

        impl Visitor<'_> for TextOrRevision {
            type Value = Position;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a position such as \"42.1\", or a revision")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Position, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_u64<E: de::Error>(self, revision: u64) -> Result<Position, E> {
                Ok(Position::after(revision))
            }
        }

        deserializer.deserialize_any(TextOrRevision)
    }
}

#[cfg(feature = "schemas")]
impl schemars::JsonSchema for Position {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Position".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "description": "`REVISION.N` for one event, or `REVISION` for all events of a command.",
            "type": "string",
            "pattern": r"^[0-9]+(\.[0-9]+)?$",
        })
    }
}

/// One event of a watch.
///
/// Its fields have the same names in the stream of server-sent events and as a JSON object: `id`,
/// `event` and `data`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Event<D = Value> {
    /// The event's position, from which the watch can be resumed.
    #[serde(rename = "id")]
    pub position: Position,
    /// The event's topic. For a counter or a register, this is its name.
    #[serde(rename = "event")]
    pub topic: String,
    /// The event's data, whose fields depend on the service.
    pub data: D,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_digits() {
        assert_eq!("42.3".parse(), Ok(Position { revision: 42, event: Some(3) }));
        assert_eq!("7".parse(), Ok(Position::after(7)));
        for bad in ["", "x", "1.", ".1", "1.2.3", "-1", "+1", "1.4294967296"] {
            assert!(bad.parse::<Position>().is_err(), "{bad}");
        }
    }
}
