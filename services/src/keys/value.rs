//! The values that operations write, compare and return.

use std::fmt;

use quorate_redis::readable;
use quorate_service::codec::Raw;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The value of a key. In JSON, it is a number, a string, or `{"base64":"…"}` for bytes that are not
/// UTF-8.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value {
    /// The value of a counter.
    Number(i64),
    /// The value of a register: a text, or any other bytes.
    Bytes(Vec<u8>),
}

impl Value {
    /// The number, if it is one.
    pub fn as_number(&self) -> Option<i64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Bytes(_) => None,
        }
    }

    /// The number, or the one whose digits are exactly these bytes. So `007` and `+7` have none.
    pub(crate) fn whole_number(&self) -> Option<i64> {
        self.as_bytes().map_or(self.as_number(), quorate_redis::whole_number)
    }

    /// Replaces a number by its digits.
    pub(crate) fn into_bytes(self) -> Self {
        self.as_number().map_or(self, |number| number.to_string().into())
    }

    /// The bytes, unless it is a number.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Number(_) => None,
            Self::Bytes(bytes) => Some(bytes),
        }
    }

    /// The text, if these are bytes in UTF-8.
    pub fn as_text(&self) -> Option<&str> {
        str::from_utf8(self.as_bytes()?).ok()
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Self::Number(number)
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Bytes(text.into_bytes())
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Bytes(text.into())
    }
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Bytes(bytes)
    }
}

/// The form in the log. Stored by position.
#[derive(Serialize, Deserialize)]
enum Stored<B> {
    Number(i64),
    Bytes(B),
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self, serializer.is_human_readable()) {
            (Self::Number(number), false) => Stored::<Raw<'_>>::Number(*number).serialize(serializer),
            (Self::Bytes(bytes), false) => Stored::Bytes(Raw(bytes)).serialize(serializer),
            (Self::Number(number), true) => serializer.serialize_i64(*number),
            (Self::Bytes(bytes), true) => readable::serialize(bytes, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return deserializer.deserialize_any(Json);
        }
        Ok(match Stored::<&[u8]>::deserialize(deserializer)? {
            Stored::Number(number) => Self::Number(number),
            Stored::Bytes(bytes) => Self::Bytes(bytes.to_vec()),
        })
    }
}

struct Json;

impl<'de> Visitor<'de> for Json {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a signed 64-bit number, a text, or an object with the field `base64`")
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Value, E> {
        i64::try_from(number)
            .map(Value::Number)
            .map_err(|_| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Value, A::Error> {
        readable::deserialize(MapAccessDeserializer::new(object)).map(|bytes| Value::Bytes(bytes.into()))
    }
}
