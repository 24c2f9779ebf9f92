//! Reads keys of both kinds.

#![allow(
    clippy::disallowed_types,
    reason = "the decoder for `serde(flatten)` names floats; no field has one"
)]

use quorate_service::{Millis, Refusal, View};
use serde::{Deserialize, Serialize};

use crate::expiry::{self, End, Extras};
use crate::keys::{Entry, Key, Value};
use crate::register::Data;
use crate::{Listing, revisions};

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
    /// The revision of the key's last write; 0 if it does not exist. Missing before cluster version 7, and in a
    /// watch, which does not report a write that keeps the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mod_revision: Option<u64>,
    /// The time until the key expires, by its TTL or its lease. Absent if it does not, and in a watch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<Millis>,
    /// The lease to which the key belongs, if any. Absent in a watch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
}

impl Row {
    /// The key for a counter and a register with this name, each of which may be absent.
    pub fn new(key: String, counter: Option<i64>, register: Option<Vec<u8>>) -> Self {
        let shared = counter.is_some() && register.is_some();
        let value = counter.map(Value::Number).map(Value::into_bytes).or(register.map(Value::Bytes));
        Self { key, value, counter: counter.is_some(), shared, mod_revision: None, ttl_ms: None, lease: None }
    }

    /// Adds what the key has besides its value.
    fn with_details(self, view: &View<'_>, revision: u64, end: Option<End>) -> Self {
        let mod_revision = revisions::exist(view).then_some(revision);
        let lease = if let Some(End::Lease(lease)) = end { Some(lease) } else { None };
        Self { mod_revision, ttl_ms: end.and_then(|end| end.ttl(view)), lease, ..self }
    }

    /// Leaves only the value. Changes of the rest emit no events, so a follower's copy would go stale.
    #[must_use]
    pub fn without_details(self) -> Self {
        Self { mod_revision: None, ttl_ms: None, lease: None, ..self }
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

/// The answer to `GET /v1/kv/changes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Changed {
    /// The keys that may have changed, sorted by name. If a key is in several answers, the last one counts.
    pub keys: Vec<Row>,
    /// Whether this answer begins a list of all keys, so that the client must forget those that it has.
    pub all: bool,
    /// Pass it as `cursor` to get the rest. Once it is `None`, the client has the state at `revision`.
    pub next: Option<String>,
    /// The revision of the state that the keys were read from.
    pub revision: u64,
    /// For a stale read: the maximum age of that state, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<Millis>,
}

impl Changed {
    /// Whether it says more than that nothing has changed.
    pub fn has_news(&self) -> bool {
        self.all || self.next.is_some() || !self.keys.is_empty()
    }
}

/// Reads one key.
pub fn get(view: &View<'_>, key: String) -> Found {
    let key = Key::any(key);
    let entry = Entry::read(view, &key);
    let counter = matches!(entry.value, Some(Value::Number(_)));
    let shared = entry.hides_register();
    let (revision, end) = (entry.revision(), entry.end);
    let value = entry.value.map(Value::into_bytes);
    let row = Row { value, counter, shared, ..Row::new(key.name, None, None) };
    Found { row: row.with_details(view, revision, end) }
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
    let row = |key, number, bytes, extras: Extras| {
        Row::new(key, number, bytes).with_details(view, extras.revision(view), extras.end())
    };
    let mut keys = Vec::with_capacity(counters.rows.len() + registers.rows.len());
    for (key, (number, extras)) in counters.rows {
        keys.push(row(key, Some(number), None, extras));
    }
    for (key, (data, extras)) in registers.rows {
        keys.push(row(key, None, Some(data.bytes().to_vec()), extras));
    }
    // This merges two sorted runs. It is stable, so a counter comes before the register that it hides.
    keys.sort_by(|one, other| one.key.cmp(&other.key));
    keys.dedup_by(|register, counter| {
        let is_hidden = register.key == counter.key;
        counter.shared |= is_hidden;
        is_hidden
    });
    keys.truncate(keys.partition_point(|row| next.as_ref().is_none_or(|last| row.key <= *last)));
    if keys.len() > listing.limit as usize {
        keys.truncate(listing.limit as usize);
        next = keys.last().map(|last| last.key.clone());
    }
    Ok(Page { keys, next })
}
