//! Turns each command into one transaction, and the transaction's result back.
//!
//! A condition that does not hold must refuse the command, so that it also refuses an atomic batch. So the list
//! `else` consists of operations that fail, which [`explain`] reports as `compare_failed`.

use quorate_service::{Millis, Refusal};
use serde::de::Error as _;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::read::text_of;
use crate::keys::{self, Amount, Condition, Expiry, Key, Operation, Transaction, Value};

/// A command of the service `kv`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Command {
    /// Replaces the value and the expiry of a key. If a condition does not hold, it is refused with
    /// `compare_failed`.
    Set(#[serde(deserialize_with = "with_one_condition")] Set),
    /// Removes a key, if it exists.
    Delete(Name),
    /// Returns a value of up to 32 KiB, within an atomic batch. Elsewhere, use the query.
    Get(Name),
}

/// Selects a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Name {
    /// The name of the key: 1 to 256 bytes, without control characters.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
    pub key: String,
}

impl Name {
    /// Selects the key with this name.
    pub fn new(key: impl Into<String>) -> Self {
        Self { key: key.into() }
    }
}

/// The fields of `set`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Set {
    /// The name of the key: 1 to 256 bytes, without control characters.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
    pub key: String,
    /// Up to 256 KiB. A number is the same as its digits.
    pub value: Value,
    /// The time to live, from 1 ms to 3,650 days of uptime.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = keys::MAX_TTL_MS)))]
    pub ttl_ms: Option<Millis>,
    /// A lease of the caller. The key expires when the lease ends.
    pub lease: Option<u64>,
    /// A condition: the key must not exist.
    #[serde(default)]
    pub if_absent: bool,
    /// A condition: the key must have this value. It excludes `if_absent`, and must not be null.
    #[serde(default, deserialize_with = "not_null")]
    pub if_value: Option<Value>,
}

impl Serialize for Set {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_if_value = self.if_value.is_some() || !serializer.is_human_readable();
        let mut fields = serializer.serialize_struct("Set", 5 + usize::from(has_if_value))?;
        fields.serialize_field("key", &self.key)?;
        fields.serialize_field("value", &self.value)?;
        fields.serialize_field("ttl_ms", &self.ttl_ms)?;
        fields.serialize_field("lease", &self.lease)?;
        fields.serialize_field("if_absent", &self.if_absent)?;
        if has_if_value {
            fields.serialize_field("if_value", &self.if_value)?;
        }
        fields.end()
    }
}

/// A read of an absent key gives null. Passed on as `if_value`, that must not mean "no condition".
fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    let is_json = deserializer.is_human_readable();
    match Option::deserialize(deserializer)? {
        None if is_json => Err(D::Error::custom("must not be null; use if_absent, or leave it out")),
        value => Ok(value),
    }
}

impl Set {
    /// Sets a key for good, whatever it was.
    pub fn new(key: impl Into<String>, value: impl Into<Value>) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
            ttl_ms: None,
            lease: None,
            if_absent: false,
            if_value: None,
        }
    }

    /// Lets the key expire.
    #[must_use]
    pub fn expiry(self, expiry: Expiry) -> Self {
        Self { ttl_ms: expiry.ttl_ms, lease: expiry.lease, ..self }
    }

    /// Sets the key only if it does not exist. This replaces another condition.
    #[must_use]
    pub fn if_absent(self) -> Self {
        Self { if_absent: true, if_value: None, ..self }
    }

    /// Sets the key only if it has this value. This replaces another condition.
    #[must_use]
    pub fn if_value(self, value: impl Into<Value>) -> Self {
        Self { if_absent: false, if_value: Some(value.into()), ..self }
    }

    fn transaction(self) -> Transaction {
        let Self { key, value, ttl_ms, lease, if_absent, if_value } = self;
        let counter = Key::counter(&key);
        let register = Key::register(&key);
        let expiry = Expiry { ttl_ms, lease };
        // The delete comes last, so that a watch never sees the key absent.
        let write = match number_in(&value) {
            Some(number) => {
                [Operation::set(counter.clone(), number, expiry), Operation::delete(register.clone())]
            }
            None => [Operation::set(register.clone(), value, expiry), Operation::delete(counter.clone())],
        };
        let require = |number| Operation::add(&key, Amount::new(0).min(number).max(number));
        let fail = || vec![require(0), require(1)];
        let (conditions, otherwise) = match if_value {
            Some(expected) => {
                // Conditions cannot say "or", so `else` checks the counter. `persist` fails if there is none.
                let as_counter =
                    |number| [&[Operation::persist(counter.clone()), require(number)], &write[..]].concat();
                let otherwise = number_in(&expected).map_or_else(fail, as_counter);
                (vec![Condition::absent(counter), Condition::equal(register, text_of(expected))], otherwise)
            }
            None if if_absent => (vec![Condition::absent(counter), Condition::absent(register)], fail()),
            None => (Vec::new(), Vec::new()),
        };
        Transaction { conditions, then: write.into(), otherwise, ..Transaction::new() }
    }
}

fn with_one_condition<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Set, D::Error> {
    let set = Set::deserialize(deserializer)?;
    if set.if_absent && set.if_value.is_some() {
        return Err(D::Error::custom("if_absent and if_value cannot both hold; give one of them"));
    }
    Ok(set)
}

/// Returns the number whose digits are exactly this value. So `007` and `+7` stay strings.
fn number_in(value: &Value) -> Option<i64> {
    let Some(text) = value.as_text() else { return value.as_number() };
    text.parse().ok().filter(|number: &i64| number.to_string() == text)
}

impl Command {
    /// The transaction that does what the command says.
    pub fn transaction(self) -> Transaction {
        match self {
            Self::Set(set) => set.transaction(),
            // The register goes first, so that it never appears from behind its counter.
            Self::Delete(Name { key }) => Transaction::new()
                .when(Condition::absent(Key::counter(&key)))
                .when(Condition::absent(Key::register(&key)))
                .otherwise(Operation::delete(Key::register(&key)))
                .otherwise(Operation::delete(Key::counter(&key))),
            Self::Get(Name { key }) => Transaction::new()
                .when(Condition::exists(Key::counter(&key)))
                .then(Operation::get(Key::counter(&key)))
                .otherwise(Operation::get(Key::register(&key))),
        }
    }
}

impl From<Command> for keys::Command {
    fn from(command: Command) -> Self {
        Self::Transaction(command.transaction())
    }
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum Reply {
    /// The reply to `set` and `delete`.
    Written {
        /// False if a delete has found no key.
        changed: bool,
    },
    /// The reply to `get`.
    Read {
        /// A text, or bytes that are not UTF-8. Null if the key does not exist.
        value: Option<Value>,
    },
}

impl From<keys::Reply> for Reply {
    fn from(reply: keys::Reply) -> Self {
        let results = match reply {
            keys::Reply::Transacted(transacted) => transacted.results,
            keys::Reply::Outcome(outcome) => vec![outcome],
        };
        // A write always concerns both kinds.
        match <[_; 1]>::try_from(results) {
            Ok([read]) => Self::Read { value: read.value.map(text_of) },
            Err(results) => Self::Written { changed: !results.is_empty() },
        }
    }
}

/// The codes with which a command's transaction is refused if a condition does not hold.
pub const FAILED_CONDITION: [&str; 2] = ["not_found", "out_of_bounds"];

/// Turns the refusal of a command's transaction into that of the command.
pub fn explain(refusal: Refusal) -> Refusal {
    if !FAILED_CONDITION.contains(&&*refusal.code) {
        return refusal;
    }
    Refusal::new("compare_failed", "the key is not as if_absent or if_value requires, so nothing was changed")
}
