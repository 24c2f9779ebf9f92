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

const NAME_ONE_KEY: &str = "give the name of one key, as `key`, `counter` or `register`";

/// The name of a key, and the kind that it must have. In JSON: `{"key":NAME}`, `{"counter":NAME}` or
/// `{"register":NAME}`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Key {
    /// A request for one kind is refused with `wrong_kind` if the name has only the other.
    pub kind: Kind,
    /// 1 to 256 bytes, without control characters.
    pub name: String,
    /// Lifts that refusal, so that an import can restore a name with both kinds. JSON cannot set it.
    pub(crate) is_shared: bool,
}

/// The kind of a [`Key`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// Holds a number.
    Counter,
    /// Holds a text.
    Register,
    /// Either kind, as the service `kv` and Redis clients see it. It needs the permissions for both.
    Any,
}

/// The kinds in the log, with [`Key::is_shared`]. Stored by position.
const STORED_KINDS: [(Kind, bool); 5] = [
    (Kind::Counter, false),
    (Kind::Register, false),
    (Kind::Any, false),
    (Kind::Counter, true),
    (Kind::Register, true),
];

impl Kind {
    /// The field that names such a key in JSON. For the two single kinds, that is also the service that owns it.
    pub fn service(self) -> &'static str {
        match self {
            Self::Counter => Counter::NAME,
            Self::Register => Register::NAME,
            Self::Any => "key",
        }
    }

    /// The services whose permissions such a key needs.
    fn owners(self) -> &'static [&'static str] {
        match self {
            Self::Counter => &[Counter::NAME],
            Self::Register => &[Register::NAME],
            Self::Any => &[Counter::NAME, Register::NAME],
        }
    }
}

impl Key {
    fn new(kind: Kind, name: impl Into<String>) -> Self {
        Self { kind, name: name.into(), is_shared: false }
    }

    /// The key with this name, whichever kind it has.
    pub fn any(name: impl Into<String>) -> Self {
        Self::new(Kind::Any, name)
    }

    /// The counter with this name.
    pub fn counter(name: impl Into<String>) -> Self {
        Self::new(Kind::Counter, name)
    }

    /// The register with this name.
    pub fn register(name: impl Into<String>) -> Self {
        Self::new(Kind::Register, name)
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

    pub(crate) fn to_read(&self, need: &mut dyn FnMut(Need<'_>)) {
        self.kind.owners().iter().for_each(|owner| need(Need::read(owner, Names::Prefix(&self.name))));
    }

    pub(crate) fn to_write(&self, need: &mut dyn FnMut(Need<'_>)) {
        // A counter beside a register hides it.
        let kind = if self.is_shared { Kind::Any } else { self.kind };
        kind.owners().iter().for_each(|owner| need(Need::write(owner, Names::Prefix(&self.name))));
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
            let place = STORED_KINDS.iter().position(|stored| *stored == (self.kind, self.is_shared));
            let place = place.ok_or_else(|| serde::ser::Error::custom("a shared key has one kind"))?;
            (place as u8, &self.name).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields, expecting = "an object with the field `key`, `counter` or `register`")]
        struct Json {
            key: Option<String>,
            counter: Option<String>,
            register: Option<String>,
        }

        if !deserializer.is_human_readable() {
            let (place, name) = <(u8, String)>::deserialize(deserializer)?;
            let stored = STORED_KINDS
                .get(usize::from(place))
                .ok_or_else(|| D::Error::custom("unknown kind of key"))?;
            return Ok(Self { kind: stored.0, name, is_shared: stored.1 });
        }
        match Json::deserialize(deserializer)? {
            Json { key: Some(name), counter: None, register: None } => Ok(Self::any(name)),
            Json { key: None, counter: Some(name), register: None } => Ok(Self::counter(name)),
            Json { key: None, counter: None, register: Some(name) } => Ok(Self::register(name)),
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
        f.write_str("an object with the field `key`, `counter` or `register`")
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
                "key" if self.key.is_none() => Kind::Any,
                "counter" if self.key.is_none() => Kind::Counter,
                "register" if self.key.is_none() => Kind::Register,
                // The services `counter` and `register` have the field `name`.
                "key" | "counter" | "register" | "name" => return Err(A::Error::custom(NAME_ONE_KEY)),
                _ => return seed.deserialize(StringDeserializer::new(field)).map(Some),
            };
            self.key = Some(Key::new(kind, self.object.next_value::<String>()?));
        }
        Ok(None)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.object.next_value_seed(seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_beside_the_other_kind_needs_the_permissions_for_both() {
        for (is_shared, expected) in [(false, &["counter"][..]), (true, &["counter", "register"])] {
            let mut services = Vec::new();
            Key { is_shared, ..Key::counter("mode") }.to_write(&mut |need| services.push(need.service));
            assert_eq!(services, expected);
        }
    }
}
