//! Batches: `POST /v1/batch` takes an array of [`Command`]s, and returns an array of [`Outcome`]s
//! in the same order.
//!
//! In a session, the header `Quorate-Sequence` has the number of the first command, and the others
//! have the next ones. Or it lists the numbers of all commands, as [`Sequences`]: then each command
//! is handled like a request of its own, and its error does not affect the others.
//!
//! With `Quorate-Atomic: true`, a batch has one sequence, and applies all its commands or none. If one
//! is refused, the response is that error, with the fields of [`FailedCommand`].

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::problem::Problem;

/// Maximum number of queries in one `POST /v1/batch/read`.
pub const MAX_QUERIES: usize = 1_000;

/// One command of a batch. On the wire it is `{"counter":{"add":{"amount":5}}}`.
#[derive(Debug, Clone, PartialEq)]
pub struct Command {
    /// The name of the service, such as `counter`.
    pub service: String,
    /// The name of the command, such as `add`.
    pub command: String,
    /// The command's fields.
    pub body: Value,
}

impl Command {
    /// Creates a command. `body` is a JSON object with its fields.
    pub fn new(service: impl Into<String>, command: impl Into<String>, body: Value) -> Self {
        Self { service: service.into(), command: command.into(), body }
    }
}

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let command = BTreeMap::from([(&self.command, &self.body)]);
        BTreeMap::from([(&self.service, command)]).serialize(serializer)
    }
}

/// Like [`Command`], for a command whose fields are already JSON text.
#[derive(Debug, Clone, Copy)]
pub struct RawCommand<'a> {
    /// See [`Command::service`].
    pub service: &'a str,
    /// See [`Command::command`].
    pub command: &'a str,
    /// See [`Command::body`].
    pub body: &'a RawValue,
}

impl Serialize for RawCommand<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        /// `{"add":{…}}`
        struct Tagged<'a>(&'a str, &'a RawValue);

        impl Serialize for Tagged<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_map([(self.0, self.1)])
            }
        }

        serializer.collect_map([(self.service, Tagged(self.command, self.body))])
    }
}

/// The key of a command's fencing token in an item of a batch.
pub const FENCE_KEY: &str = "Quorate-Fence";

/// A [`Command`] or a [`RawCommand`] with a fence of its own. On the wire it is
/// `{"counter":{"add":{"amount":5}},"Quorate-Fence":7}`.
#[derive(Debug, Clone, Copy, Serialize)]
#[non_exhaustive]
pub struct Fenced<C> {
    /// The command.
    #[serde(flatten)]
    pub command: C,
    /// The fencing token. Without one, the item is only the command.
    #[serde(rename = "Quorate-Fence", skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
}

impl<C> Fenced<C> {
    /// Creates an item of a batch.
    pub fn new(command: C, fence: Option<u64>) -> Self {
        Self { command, fence }
    }
}

/// The key that marks an item as part of an atomic batch. A server refuses the batch if the header
/// `Quorate-Atomic` is missing, and so does a server that does not know atomic batches.
pub const ATOMIC_KEY: &str = "Quorate-Atomic";
/// Maximum number of commands in an atomic batch.
pub const MAX_ATOMIC_COMMANDS: usize = 1024;
/// Maximum length of an idempotency key, in bytes.
pub const MAX_IDEMPOTENCY_KEY_BYTES: usize = 256;

/// Whether a text can be an idempotency key: 1 to 256 printable ASCII characters, without a space at
/// either end, which HTTP would remove.
pub fn is_idempotency_key(text: &str) -> bool {
    (1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        && text.trim_ascii() == text
}

/// Like [`Fenced`], with any number of fences, and with the mark of an atomic batch.
///
/// ```
/// use quorate_api::batch::{Command, Item};
/// use serde_json::json;
///
/// let add = Command::new("counter", "add", json!({}));
/// assert_eq!(json!(Item::new(&add, &[5])), json!({"counter": {"add": {}}, "Quorate-Fence": [5]}));
/// assert_eq!(
///     json!(Item::new(&add, &[5, 9]).atomic()),
///     json!({"counter": {"add": {}}, "Quorate-Fence": [5, 9], "Quorate-Atomic": true})
/// );
/// ```
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Item<'a, C> {
    #[serde(flatten)]
    command: C,
    #[serde(rename = "Quorate-Fence", skip_serializing_if = "<[u64]>::is_empty")]
    fences: &'a [u64],
    #[serde(rename = "Quorate-Atomic", skip_serializing_if = "std::ops::Not::not")]
    is_atomic: bool,
}

impl<'a, C> Item<'a, C> {
    /// Creates an item that is applied only while all `fences` are held.
    pub fn new(command: C, fences: &'a [u64]) -> Self {
        Self { command, fences, is_atomic: false }
    }

    /// Adds [`ATOMIC_KEY`]. One such item is enough for a batch.
    #[must_use]
    pub fn atomic(self) -> Self {
        Self { is_atomic: true, ..self }
    }
}

/// The command that made an atomic batch fail. The error has these fields beside its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct FailedCommand {
    /// The position of the command that made an atomic batch fail, from 0.
    pub index: usize,
    /// The service of the command that made an atomic batch fail, as the request names it.
    pub service: String,
    /// The name of the command that made an atomic batch fail.
    pub command: String,
}

impl FailedCommand {
    /// Names the command at `index` of a batch.
    pub fn new(index: usize, service: impl Into<String>, command: impl Into<String>) -> Self {
        Self { index, service: service.into(), command: command.into() }
    }
}

/// An item of the answer to a batch, as JSON text.
#[derive(Debug, Clone, Copy)]
pub enum RawOutcome<'a> {
    /// The error: the [`Problem`] in `{"refused":{…}}`.
    Refused(&'a RawValue),
    /// The reply.
    Reply(&'a RawValue),
}

impl<'a> RawOutcome<'a> {
    /// Tells a reply from an error. A reply may have a field `refused` too, but always has a
    /// revision.
    ///
    /// # Errors
    /// If the item is not an object.
    pub fn read(item: &'a RawValue) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            refused: Option<&'a RawValue>,
            revision: Option<IgnoredAny>,
        }

        let Fields { refused, revision } = serde_json::from_str(item.get())?;
        Ok(match refused {
            Some(refused) if revision.is_none() => Self::Refused(refused),
            _ => Self::Reply(item),
        })
    }
}

/// The outcome of one command of a batch. A refused command does not undo the others.
///
/// `P` is the type of the error. Use [`Value`] to keep fields that this version does not know.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Outcome<P = Problem> {
    /// `{"refused":{…}}`
    Refused {
        /// The error, as for a single command.
        refused: P,
    },
    /// The reply: the service's fields and the revision (see [`Stamped`](crate::service::Stamped)).
    Reply(Value),
}

/// The sequences of all commands in a batch, in ascending order. In the header `Quorate-Sequence`,
/// they are ranges, such as `5-8,10-10`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sequences {
    /// The first and last sequence of each range.
    ranges: Vec<(u64, u64)>,
}

impl Sequences {
    /// Creates a list of these sequences, which must be in ascending order.
    pub fn new(ascending: impl IntoIterator<Item = u64>) -> Self {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for sequence in ascending {
            match ranges.last_mut() {
                Some((_, last)) if last.checked_add(1) == Some(sequence) => *last = sequence,
                _ => ranges.push((sequence, sequence)),
            }
        }
        Self { ranges }
    }

    /// The number of sequences.
    pub fn count(&self) -> u64 {
        self.ranges
            .iter()
            .fold(0, |count, (first, last)| count.saturating_add((last - first).saturating_add(1)))
    }

    /// The first and the last sequence.
    pub fn ends(&self) -> Option<(u64, u64)> {
        Some((self.ranges.first()?.0, self.ranges.last()?.1))
    }

    /// The sequences in ascending order. A header may contain any number of them, so check
    /// [`Self::count`] first.
    pub fn iter(&self) -> impl Iterator<Item = u64> {
        self.ranges.iter().flat_map(|(first, last)| *first..=*last)
    }
}

impl fmt::Display for Sequences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, (first, last)) in self.ranges.iter().enumerate() {
            let comma = if n == 0 { "" } else { "," };
            write!(f, "{comma}{first}-{last}")?;
        }
        Ok(())
    }
}

/// The text is not a list of ranges in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotSequences;

impl FromStr for Sequences {
    type Err = NotSequences;

    fn from_str(text: &str) -> Result<Self, NotSequences> {
        // Rust's parser would also accept a plus sign.
        let number = |digits: &str| match digits.bytes().all(|byte| byte.is_ascii_digit()) {
            true => digits.parse::<u64>().map_err(|_| NotSequences),
            false => Err(NotSequences),
        };
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for range in text.split(',') {
            let (first, last) = range.split_once('-').ok_or(NotSequences)?;
            let (first, last) = (number(first)?, number(last)?);
            if first > last || ranges.last().is_some_and(|(_, before)| *before >= first) {
                return Err(NotSequences);
            }
            ranges.push((first, last));
        }
        Ok(Self { ranges })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raw_command_has_the_same_json() {
        let fields = r#"{"name":"hits","amount":5}"#;
        let command = Command::new("counter", "add", serde_json::from_str(fields).unwrap());
        let body = serde_json::from_str(fields).unwrap();
        let raw = RawCommand { service: "counter", command: "add", body };
        assert_eq!(serde_json::to_string(&raw).unwrap(), serde_json::to_string(&command).unwrap());
    }

    #[test]
    fn a_reply_with_a_field_refused_is_no_error() {
        let is_reply = |text| {
            let item = serde_json::from_str(text).unwrap();
            RawOutcome::read(item).map(|outcome| matches!(outcome, RawOutcome::Reply(_))).ok()
        };
        assert_eq!(is_reply(r#"{"value":1,"revision":7}"#), Some(true));
        assert_eq!(is_reply(r#"{"refused":3,"revision":7}"#), Some(true));
        assert_eq!(is_reply(r#"{"refused":{"code":"refused"}}"#), Some(false));
        assert_eq!(is_reply("5"), None);
    }

    #[test]
    fn sequences_are_ranges() {
        let sequences = Sequences::new([5, 6, 7, 8, 10, 12, 13]);
        assert_eq!(sequences.to_string(), "5-8,10-10,12-13");
        assert_eq!((sequences.count(), sequences.ends()), (7, Some((5, 13))));
        assert_eq!(sequences.to_string().parse(), Ok(sequences.clone()));
        assert_eq!(sequences.iter().collect::<Vec<_>>(), [5, 6, 7, 8, 10, 12, 13]);
        let all = Sequences::from_str(&format!("0-{}", u64::MAX)).unwrap();
        assert_eq!(all.count(), u64::MAX, "the count does not overflow");
        for bad in ["", "5", "5-", "-5", "8-5", "5-8,8-9", "9-9,5-5", "5-8,", "+5-8", "5-8, 10-10", "a-b"] {
            assert_eq!(Sequences::from_str(bad), Err(NotSequences), "{bad}");
        }
    }
}
