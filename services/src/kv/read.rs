//! Reads keys of both kinds.

#![allow(
    clippy::disallowed_types,
    reason = "the decoder for `serde(flatten)` names floats; no field has one"
)]

use std::collections::BTreeMap;

use quorate_service::{Millis, Refusal, Timed as _, View};
use serde::{Deserialize, Serialize};

use crate::Listing;
use crate::expiry::{self, Slot};
use crate::keys::Value;
use crate::register::Data;

/// A key with its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Row {
    /// Its name.
    pub key: String,
    /// A text, or bytes that are not UTF-8. A counter has its digits. Null if the key does not exist.
    pub value: Option<Value>,
    /// True if a counter holds the value. Otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counter: bool,
    /// True if that counter hides a register with the same name. Otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
}

impl Row {
    /// The key for a counter and a register with this name, each of which may be absent.
    pub fn new(key: String, counter: Option<i64>, register: Option<Vec<u8>>) -> Self {
        let shared = counter.is_some() && register.is_some();
        let value = counter.map(Value::Number).map(text_of).or(register.map(Value::Bytes));
        Self { key, value, counter: counter.is_some(), shared }
    }

    /// The bytes of the value; `None` if the key does not exist.
    pub fn bytes(&self) -> Option<&[u8]> {
        self.value.as_ref()?.as_bytes()
    }
}

/// The answer to the query `get`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Found {
    /// The key.
    #[serde(flatten)]
    pub row: Row,
    /// The time until the key expires, by its TTL or its lease. Absent if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<Millis>,
}

/// The answer to the query `list`. It can be short or empty, although more keys follow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Page {
    /// The keys, sorted by name.
    pub keys: Vec<Row>,
    /// Pass it as `after` to get the next page. Null on the last one.
    pub next: Option<String>,
}

/// An event of a watch: one part of the changes between two revisions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Changes {
    /// The number of this part, from 0. Part 0 replaces any parts that a broken stream has left unfinished.
    pub part: u32,
    /// Whether another part follows. Only all parts together are the state at one revision.
    pub more: bool,
    /// Whether the parts contain all keys, so that any other key does not exist.
    pub all: bool,
    /// The keys that may have changed. If a key is in several parts, the last one counts.
    pub keys: Vec<Row>,
}

/// Replaces a number by its digits.
pub(super) fn text_of(value: Value) -> Value {
    value.as_number().map_or(value, |number| number.to_string().into())
}

/// Reads one key.
pub fn get(view: &View<'_>, key: String) -> Found {
    let counter = Slot::<i64>::read(view, &key);
    let register = Slot::<Data>::read(view, &key);
    let end = if counter.value().is_some() { counter.end() } else { register.end() };
    let ttl_ms = end.and_then(|end| end.deadline(view)).map(|deadline| view.remaining(deadline));
    let number = counter.into_value();
    let bytes = register.value().map(|data| data.bytes().to_vec());
    Found { row: Row::new(key, number, bytes), ttl_ms }
}

/// Reads a page of keys.
///
/// # Errors
/// The refusal `bad_limit`.
pub fn list(view: &View<'_>, listing: &Listing) -> Result<Page, Refusal> {
    let counters = expiry::page::<i64>(view, listing)?;
    let registers = expiry::page::<Data>(view, listing)?;
    // Beyond the end of either page, a key may be missing.
    let mut next = counters.next.into_iter().chain(registers.next).min();
    let mut both =
        BTreeMap::from_iter(counters.rows.into_iter().map(|(key, number)| (key, (Some(number), None))));
    for (key, data) in registers.rows {
        both.entry(key).or_default().1 = Some(data.bytes().to_vec());
    }
    let covered = both.into_iter().take_while(|(key, _)| next.as_ref().is_none_or(|last| key <= last));
    let mut keys = Vec::from_iter(covered.map(|(key, (number, bytes))| Row::new(key, number, bytes)));
    if keys.len() > listing.limit as usize {
        keys.truncate(listing.limit as usize);
        next = keys.last().map(|last| last.key.clone());
    }
    Ok(Page { keys, next })
}
