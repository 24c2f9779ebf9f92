//! The name of a key, and how it is written.
//!
//! JSON has the key among the other fields: `{"counter":"hits","amount":1}`. The log stores fields
//! by position, which cannot express that. So these types have one form for each.

use std::collections::BTreeMap;

use quorate_service::{Names, Need, Service as _};
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::counter::Counter;
use crate::register::Register;

/// A counter or a register. In JSON: `{"counter":NAME}` or `{"register":NAME}`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Key {
    /// A counter and a register can have the same name.
    pub kind: Kind,
    /// 1 to 256 bytes, without control characters.
    pub name: String,
}

/// The kind of a [`Key`]. Stored by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Kind {
    /// Holds a number.
    Counter,
    /// Holds a text.
    Register,
}

impl Kind {
    /// The name of the service that owns such keys.
    pub fn service(self) -> &'static str {
        match self {
            Self::Counter => Counter::NAME,
            Self::Register => Register::NAME,
        }
    }
}

impl Key {
    /// The counter with this name.
    pub fn counter(name: impl Into<String>) -> Self {
        Self { kind: Kind::Counter, name: name.into() }
    }

    /// The register with this name.
    pub fn register(name: impl Into<String>) -> Self {
        Self { kind: Kind::Register, name: name.into() }
    }

    pub(super) fn with<T>(self, fields: T) -> Keyed<T> {
        Keyed { key: self, fields }
    }

    pub(super) fn to_read(&self) -> Need<'_> {
        Need::read(self.kind.service(), Names::Prefix(&self.name))
    }

    pub(super) fn to_write(&self) -> Need<'_> {
        Need::write(self.kind.service(), Names::Prefix(&self.name))
    }
}

/// A key with further fields. In JSON, they form one object.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Keyed<T> {
    /// The key to read or change.
    pub key: Key,
    /// The parameters of the operation or condition.
    pub fields: T,
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_map([(self.kind.service(), &self.name)])
        } else {
            (self.kind, &self.name).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields, expecting = "an object with the field `counter` or `register`")]
        struct Json {
            counter: Option<String>,
            register: Option<String>,
        }

        if !deserializer.is_human_readable() {
            return <(Kind, String)>::deserialize(deserializer).map(|(kind, name)| Self { kind, name });
        }
        match Json::deserialize(deserializer)? {
            Json { counter: Some(name), register: None } => Ok(Self::counter(name)),
            Json { counter: None, register: Some(name) } => Ok(Self::register(name)),
            _ => Err(D::Error::custom("give the name of the key as either `counter` or `register`")),
        }
    }
}

impl<T: Serialize> Serialize for Keyed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Json<'a, T> {
            #[serde(flatten)]
            key: &'a Key,
            #[serde(flatten)]
            fields: &'a T,
        }

        let Self { key, fields } = self;
        if serializer.is_human_readable() {
            Json { key, fields }.serialize(serializer)
        } else {
            (key, fields).serialize(serializer)
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Keyed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(expecting = "an object with the field `counter` or `register`")]
        struct Json<T> {
            #[serde(flatten)]
            key: Key,
            #[serde(flatten)]
            fields: T,
            /// With `flatten`, serde would skip a misspelled bound.
            #[serde(flatten)]
            unknown: BTreeMap<String, IgnoredAny>,
        }

        if !deserializer.is_human_readable() {
            return <(Key, T)>::deserialize(deserializer).map(|(key, fields)| Self { key, fields });
        }
        let Json { key, fields, unknown } = Json::<T>::deserialize(deserializer)?;
        match unknown.keys().next() {
            None => Ok(Self { key, fields }),
            Some(field) => Err(D::Error::custom(format_args!("unknown field `{field}`"))),
        }
    }
}
