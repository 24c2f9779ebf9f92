//! The commands and their replies. All types are stored by position.

use quorate_service::Millis;
use serde::de::Error as _;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::appended;
use crate::keys::{Expiry, Transacted, Value};

/// A command of the service `kv`. If a condition does not hold, it is refused with `compare_failed`, and the
/// field `current` has the `value` and the `mod_revision` of the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Command {
    /// Replaces the value and the expiry of a key. If a condition does not hold, it is refused with
    /// `compare_failed`.
    Set(#[serde(deserialize_with = "checked_set")] Set),
    /// Removes a key, if it exists. If a condition does not hold, it is refused with `compare_failed`.
    Delete(#[serde(deserialize_with = "checked_delete")] Delete),
    /// Returns a value of up to 32 KiB, within an atomic batch. Elsewhere, use the query.
    Get(Name),
    /// Removes up to 2,000 keys with a prefix. Repeat it with the reply's `next` until that is null. A server with
    /// hooks refuses it with `needs_names`.
    DeletePrefix(DeletePrefix),
}

/// The fields of `delete_prefix`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct DeletePrefix {
    /// How the names begin: 1 to 256 bytes, without control characters.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
    pub prefix: String,
    /// Only the keys after this name.
    #[serde(default)]
    pub after: Option<String>,
}

impl DeletePrefix {
    /// The first step for this prefix.
    pub fn new(prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), after: None }
    }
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
    /// The time to live, from 1 ms to 3,650 days.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = crate::keys::MAX_TTL_MS)))]
    pub ttl_ms: Option<Millis>,
    /// A lease of the caller. The key expires when the lease ends.
    pub lease: Option<u64>,
    /// A condition: the key must not exist.
    #[serde(default)]
    pub if_absent: bool,
    /// A condition: the key must have this value. It excludes the other conditions, and must not be null.
    #[serde(default, deserialize_with = "not_null")]
    pub if_value: Option<Value>,
    /// A condition: the key must have this `mod_revision`. 0 means that it must not exist.
    #[serde(default, deserialize_with = "not_null")]
    pub if_revision: Option<u64>,
    /// Whether the key keeps its TTL or its lease. It excludes `ttl_ms` and `lease`.
    #[serde(default)]
    pub keep_ttl: bool,
}

/// The fields of `delete`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Delete {
    /// The name of the key: 1 to 256 bytes, without control characters.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
    pub key: String,
    /// A condition: the key must have this value. It excludes `if_revision`, and must not be null.
    #[serde(default, deserialize_with = "not_null")]
    pub if_value: Option<Value>,
    /// A condition: the key must have this `mod_revision`. 0 means that it must not exist.
    #[serde(default, deserialize_with = "not_null")]
    pub if_revision: Option<u64>,
}

/// Serializes the fields of a struct. JSON leaves out the optional ones that have their default, because a server
/// rejects a null condition, and an older one a field that it does not know.
macro_rules! serialize_fields {
    ($type:ident: $($field:ident)*; $($optional:ident)*) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let is_stored = !serializer.is_human_readable();
                let count = [$(stringify!($field),)* $(stringify!($optional),)*].len();
                let mut fields = serializer.serialize_struct(stringify!($type), count)?;
                $(fields.serialize_field(stringify!($field), &self.$field)?;)*
                $(if is_stored || !is_default(&self.$optional) {
                    fields.serialize_field(stringify!($optional), &self.$optional)?;
                })*
                fields.end()
            }
        }
    };
}

serialize_fields!(Set: key value ttl_ms lease if_absent; if_value if_revision keep_ttl);
serialize_fields!(Delete: key; if_value if_revision);

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A read of an absent key gives null. Passed on as a condition, that must not mean "no condition".
fn not_null<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    let is_json = deserializer.is_human_readable();
    match Option::deserialize(deserializer)? {
        None if is_json => Err(D::Error::custom("must not be null; use if_absent, or leave it out")),
        value => Ok(value),
    }
}

fn checked_set<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Set, D::Error> {
    let set = Set::deserialize(deserializer)?;
    if u8::from(set.if_absent) + u8::from(set.if_value.is_some()) + u8::from(set.if_revision.is_some()) > 1 {
        return Err(D::Error::custom("give only one of if_absent, if_value and if_revision"));
    }
    if set.keep_ttl && set.wanted_expiry() != Expiry::NONE {
        return Err(D::Error::custom("keep_ttl excludes ttl_ms and lease; give only one of them"));
    }
    Ok(set)
}

fn checked_delete<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Delete, D::Error> {
    let delete = Delete::deserialize(deserializer)?;
    if delete.if_value.is_some() && delete.if_revision.is_some() {
        return Err(D::Error::custom("give only one of if_value and if_revision"));
    }
    Ok(delete)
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
            if_revision: None,
            keep_ttl: false,
        }
    }

    /// Lets the key expire. This replaces [`Self::keep_ttl`].
    #[must_use]
    pub fn expiry(self, expiry: Expiry) -> Self {
        Self { ttl_ms: expiry.ttl_ms, lease: expiry.lease, keep_ttl: false, ..self }
    }

    /// Lets the key keep its TTL or its lease. This replaces [`Self::expiry`].
    #[must_use]
    pub fn keep_ttl(self) -> Self {
        Self { keep_ttl: true, ..self.expiry(Expiry::NONE) }
    }

    /// Sets the key only if it does not exist. This replaces another condition.
    #[must_use]
    pub fn if_absent(self) -> Self {
        Self { if_absent: true, if_value: None, if_revision: None, ..self }
    }

    /// Sets the key only if it has this value. This replaces another condition.
    #[must_use]
    pub fn if_value(self, value: impl Into<Value>) -> Self {
        Self { if_absent: false, if_value: Some(value.into()), if_revision: None, ..self }
    }

    /// Sets the key only if it has this `mod_revision`, or with 0 if it is absent. This replaces another condition.
    #[must_use]
    pub fn if_revision(self, revision: u64) -> Self {
        Self { if_absent: false, if_value: None, if_revision: Some(revision), ..self }
    }

    pub(super) fn wanted_expiry(&self) -> Expiry {
        Expiry { ttl_ms: self.ttl_ms, lease: self.lease }
    }
}

impl Delete {
    /// Removes a key, whatever it is.
    pub fn new(key: impl Into<String>) -> Self {
        Self { key: key.into(), if_value: None, if_revision: None }
    }

    /// Removes the key only if it has this value. This replaces another condition.
    #[must_use]
    pub fn if_value(self, value: impl Into<Value>) -> Self {
        Self { if_value: Some(value.into()), if_revision: None, ..self }
    }

    /// Removes the key only if it has this `mod_revision`. This replaces another condition.
    #[must_use]
    pub fn if_revision(self, revision: u64) -> Self {
        Self { if_value: None, if_revision: Some(revision), ..self }
    }
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum Reply {
    /// Unused. Sessions store replies, so the other variants must keep their numbers.
    #[doc(hidden)]
    #[cfg_attr(feature = "schemas", schemars(skip))]
    Transacted(Transacted),
    /// The reply to `set` and `delete`.
    #[non_exhaustive]
    Written {
        /// False if a delete has found no key.
        changed: bool,
        /// The new revision of the key; 0 after a delete. Missing before cluster version 7.
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "appended::or_default")]
        mod_revision: Option<u64>,
    },
    /// The reply to `get`.
    #[non_exhaustive]
    Read {
        /// A text, or bytes that are not UTF-8. Null if the key does not exist.
        value: Option<Value>,
        /// The revision of the key's last write; 0 if it does not exist. Missing before cluster version 7.
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "appended::or_default")]
        mod_revision: Option<u64>,
    },
    /// The reply to `delete_prefix`.
    #[non_exhaustive]
    Deleted {
        /// The number of keys that this step has removed.
        deleted: u64,
        /// Pass it as `after` to remove more keys. Null after the last step.
        next: Option<String>,
    },
}
