//! The name of a key, and how it is written.
//!
//! JSON has the key among the other fields: `{"counter":"hits","amount":1}`. The log stores fields
//! by position, which cannot express that. So these types have one form for each.

use std::fmt;
use std::marker::PhantomData;

use quorate_service::{Names, Need, Refusal, Service as _};
use serde::de::value::{MapAccessDeserializer, StringDeserializer};
use serde::de::{DeserializeSeed, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::counter::Counter;
use crate::names;
use crate::register::Register;

const NAME_ONE_KEY: &str = "give the name of one key, as either `counter` or `register`";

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

    /// Checks the name, as the servers do.
    ///
    /// # Errors
    /// The refusal `bad_name`.
    pub fn check(&self) -> Result<(), Refusal> {
        names::check(&self.name).map_err(|refusal| refusal.rendered(names::refusal_text))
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
            _ => Err(D::Error::custom(NAME_ONE_KEY)),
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
        if deserializer.is_human_readable() {
            deserializer.deserialize_map(KeyedVisitor(PhantomData))
        } else {
            <(Key, T)>::deserialize(deserializer).map(|(key, fields)| Self { key, fields })
        }
    }
}

/// Reads a [`Keyed`] from JSON. serde's `flatten` would copy the object first, skip a misspelled
/// bound, and report errors without their position.
struct KeyedVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for KeyedVisitor<T> {
    type Value = Keyed<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with the field `counter` or `register`")
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Keyed<T>, A::Error> {
        let mut rest = WithoutKey { object, key: None };
        let fields = T::deserialize(MapAccessDeserializer::new(&mut rest))?;
        rest.key.map(|key| key.with(fields)).ok_or_else(|| A::Error::custom(NAME_ONE_KEY))
    }
}

/// The fields of an object, except the one that names the key.
struct WithoutKey<A> {
    object: A,
    key: Option<Key>,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for WithoutKey<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        while let Some(field) = self.object.next_key::<String>()? {
            let kind = match field.as_str() {
                "counter" if self.key.is_none() => Kind::Counter,
                "register" if self.key.is_none() => Kind::Register,
                // The services `counter` and `register` have the field `name`.
                "counter" | "register" | "name" => return Err(A::Error::custom(NAME_ONE_KEY)),
                _ => return seed.deserialize(StringDeserializer::new(field)).map(Some),
            };
            self.key = Some(Key { kind, name: self.object.next_value()? });
        }
        Ok(None)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.object.next_value_seed(seed)
    }
}
