//! The operations on one key. All types are stored by position.

use std::time::Duration;

use quorate_service::Millis;
use serde::{Deserialize, Serialize};

use super::key::{Key, Keyed, Kind};
use super::value::Value;

/// Maximum time to live of a key: 3,650 days.
pub const MAX_TTL_MS: Millis = 3_650 * 24 * 3_600_000;

/// Reads or changes one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Operation {
    /// Returns the value.
    Get(Key),
    /// Replaces the value and the expiry.
    Set(Keyed<NewValue>),
    /// Adds to a counter. An absent counter is 0.
    Add(#[cfg_attr(feature = "schemas", schemars(transform = super::schemas::only_counter))] Keyed<Amount>),
    /// Subtracts from a counter.
    Minus(#[cfg_attr(feature = "schemas", schemars(transform = super::schemas::only_counter))] Keyed<Amount>),
    /// Appends to a register, and keeps its expiry.
    Append(
        #[cfg_attr(feature = "schemas", schemars(transform = super::schemas::only_register))]
        Keyed<Operand<Value>>,
    ),
    /// Removes the key, if it exists.
    Delete(Key),
    /// Replaces the expiry of a key that exists.
    Expire(Keyed<Expiry>),
    /// Removes the expiry of a key that exists.
    Persist(Key),
}

impl Operation {
    /// Creates [`Self::Get`].
    pub fn get(key: Key) -> Self {
        Self::Get(key)
    }

    /// Creates [`Self::Set`].
    pub fn set(key: Key, value: impl Into<Value>, expiry: Expiry) -> Self {
        let Expiry { ttl_ms, lease } = expiry;
        Self::Set(key.with(NewValue { value: value.into(), ttl_ms, lease }))
    }

    /// Creates [`Self::Add`], from a number or an [`Amount`].
    pub fn add(counter: impl Into<String>, amount: impl Into<Amount>) -> Self {
        Self::Add(Key::counter(counter).with(amount.into()))
    }

    /// Creates [`Self::Minus`], from a number or an [`Amount`].
    pub fn minus(counter: impl Into<String>, amount: impl Into<Amount>) -> Self {
        Self::Minus(Key::counter(counter).with(amount.into()))
    }

    /// Turns the operation into one on the key with that name, whichever kind it has.
    #[must_use]
    pub fn on_any_kind(mut self) -> Self {
        let (Self::Set(Keyed { key, .. })
        | Self::Add(Keyed { key, .. })
        | Self::Minus(Keyed { key, .. })
        | Self::Append(Keyed { key, .. })
        | Self::Expire(Keyed { key, .. })
        | Self::Get(key)
        | Self::Delete(key)
        | Self::Persist(key)) = &mut self;
        key.kind = Kind::Any;
        self
    }

    /// Creates [`Self::Append`].
    pub fn append(register: impl Into<String>, text: &str) -> Self {
        Self::Append(Key::register(register).with(Operand { value: text.into() }))
    }

    /// Creates [`Self::Delete`].
    pub fn delete(key: Key) -> Self {
        Self::Delete(key)
    }

    /// Creates [`Self::Expire`].
    pub fn expire(key: Key, expiry: Expiry) -> Self {
        Self::Expire(key.with(expiry))
    }

    /// Creates [`Self::Persist`].
    pub fn persist(key: Key) -> Self {
        Self::Persist(key)
    }

    /// The key that the operation reads or changes.
    pub fn key(&self) -> &Key {
        match self {
            Self::Set(Keyed { key, .. })
            | Self::Add(Keyed { key, .. })
            | Self::Minus(Keyed { key, .. })
            | Self::Append(Keyed { key, .. })
            | Self::Expire(Keyed { key, .. })
            | Self::Get(key)
            | Self::Delete(key)
            | Self::Persist(key) => key,
        }
    }
}

/// When a key expires: after a TTL, with a lease, or never.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Expiry {
    /// The time to live, from 1 ms to 3,650 days.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_TTL_MS)))]
    pub ttl_ms: Option<Millis>,
    /// A lease of the caller. The key expires when the lease ends.
    pub lease: Option<u64>,
}

impl Expiry {
    /// The key never expires.
    pub const NONE: Self = Self { ttl_ms: None, lease: None };

    /// The key expires after this time, rounded up to milliseconds.
    pub fn ttl(ttl: Duration) -> Self {
        let ttl_ms = Millis::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(Millis::MAX);
        Self { ttl_ms: Some(ttl_ms), lease: None }
    }

    /// The key expires when this lease ends.
    pub fn lease(lease: u64) -> Self {
        Self { ttl_ms: None, lease: Some(lease) }
    }
}

/// The fields of [`Operation::Set`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct NewValue {
    /// A number for a counter, or a text for a register. With `key`, a number is the same as its digits.
    pub value: Value,
    /// The time to live, from 1 ms to 3,650 days.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_TTL_MS)))]
    pub ttl_ms: Option<Millis>,
    /// A lease of the caller. The key expires when the lease ends.
    pub lease: Option<u64>,
}

impl NewValue {
    pub(super) fn wanted_expiry(&self) -> Expiry {
        Expiry { ttl_ms: self.ttl_ms, lease: self.lease }
    }
}

/// The fields of [`Operation::Add`] and [`Operation::Minus`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Amount {
    /// May be negative.
    pub amount: i64,
    /// The operation is refused if the result would be lower.
    pub min: Option<i64>,
    /// The operation is refused if the result would be higher.
    pub max: Option<i64>,
    /// The time to live, for a counter that has no expiry yet.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_TTL_MS)))]
    pub ttl_ms: Option<Millis>,
    /// A lease of the caller, for a counter that has no expiry yet.
    pub lease: Option<u64>,
}

impl Amount {
    /// An amount without bounds and without an expiry.
    pub fn new(amount: i64) -> Self {
        Self { amount, min: None, max: None, ttl_ms: None, lease: None }
    }

    /// Sets the lowest result.
    #[must_use]
    pub fn min(self, min: i64) -> Self {
        Self { min: Some(min), ..self }
    }

    /// Sets the highest result.
    #[must_use]
    pub fn max(self, max: i64) -> Self {
        Self { max: Some(max), ..self }
    }

    /// Sets the expiry that the counter gets if it has none. With a TTL, that is a fixed window.
    #[must_use]
    pub fn expiry(self, expiry: Expiry) -> Self {
        Self { ttl_ms: expiry.ttl_ms, lease: expiry.lease, ..self }
    }

    pub(super) fn wanted_expiry(&self) -> Expiry {
        Expiry { ttl_ms: self.ttl_ms, lease: self.lease }
    }
}

impl From<i64> for Amount {
    fn from(amount: i64) -> Self {
        Self::new(amount)
    }
}

/// The only field of an operation or a condition, besides its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, bound(deserialize = "T: Deserialize<'de>"))]
#[cfg_attr(feature = "schemas", schemars(extend("required" = ["value"])))]
#[non_exhaustive]
pub struct Operand<T> {
    /// What to append, or to compare with.
    // Without a function, serde reads a missing `Option` as null.
    #[serde(deserialize_with = "T::deserialize")]
    pub value: T,
}
