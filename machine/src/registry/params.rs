//! Decodes queries from URLs: `GET /v1/counter/list?prefix=a&limit=10` is
//! `Query::List { prefix, limit }`.
//!
//! The last segment of the path is the variant of the enum, and the parameters are its fields.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::value::{Error, MapDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, VariantAccess, Visitor};

use super::strict::{Strict, naming_field};
use crate::number::{self, Whole as _};

/// Decodes URL parameters, such as `name=hits&limit=10`.
///
/// # Errors
/// If a parameter is invalid, unknown, repeated, or not UTF-8.
pub fn from_params<'de, T: Deserialize<'de>>(params: &'de str) -> Result<T, Error> {
    let [first, second] = [fields(params)?, fields(params)?].map(Strict);
    T::deserialize(first)
        .map_err(|error| naming_field::<T, _>(error, || serde_path_to_error::deserialize(second)))
}

/// Whether a command or a query with this name can be the last segment of a path.
pub(super) fn is_path_word(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')
}

/// Deserializes an enum from the name of a variant and URL-encoded fields.
pub(super) struct ParamsDeserializer<'a> {
    name: &'a str,
    params: &'a str,
}

impl<'a> ParamsDeserializer<'a> {
    pub(super) fn new(name: &'a str, params: &'a str) -> Self {
        Self { name, params }
    }
}

impl<'de> Deserializer<'de> for ParamsDeserializer<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de> EnumAccess<'de> for ParamsDeserializer<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let name: StrDeserializer<'_, Error> = self.name.into_deserializer();
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> VariantAccess<'de> for ParamsDeserializer<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if self.params.is_empty() {
            Ok(())
        } else {
            Err(serde::de::Error::custom("this query has no parameters"))
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(Strict(fields(self.params)?))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, Error> {
        Err(serde::de::Error::custom("this query has unnamed fields, so it cannot be sent in a URL"))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        Strict(fields(self.params)?).deserialize_struct("query", names, visitor)
    }
}

/// Decodes the parameters.
fn fields(params: &str) -> Result<Fields<'_>, Error> {
    if !escapes_are_whole(params.as_bytes()) {
        return Err(serde::de::Error::custom(
            "a percent sign in a parameter is not followed by two hexadecimal digits; write a percent sign \
             itself as %25",
        ));
    }
    // The parser would insert a replacement character, and the query would use another name.
    if percent_decode_str(params).decode_utf8().is_err() {
        return Err(serde::de::Error::custom("a parameter is not UTF-8 after percent-decoding"));
    }
    Ok(MapDeserializer::new(Pairs(form_urlencoded::parse(params.as_bytes()))))
}

/// Whether each percent sign is followed by two hexadecimal digits. The parser would keep other
/// percent signs, and the query would use another name.
fn escapes_are_whole(params: &[u8]) -> bool {
    let mut escapes = params.split(|byte| *byte == b'%').skip(1);
    escapes.all(|after| after.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)))
}

/// Deserializes a map from URL parameters.
type Fields<'a> = MapDeserializer<'a, Pairs<'a>, Error>;

struct Pairs<'a>(form_urlencoded::Parse<'a>);

impl<'a> Iterator for Pairs<'a> {
    type Item = (Part<'a>, Part<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(name, value)| (Part(name), Part(value)))
    }
}

/// The name or value of a parameter: a text, which is converted if the target type is a number or a
/// bool.
struct Part<'a>(Cow<'a, str>);

impl<'de> IntoDeserializer<'de, Error> for Part<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! numbers {
    ($($deserialize:ident $visit:ident $kind:ty,)*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let number = number::parse(&self.0, &<$kind>::ALL).map_err(serde::de::Error::custom)?;
            visitor.$visit(number)
        }
    )*};
}

impl<'de> Deserializer<'de> for Part<'de> {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8 u8,
        deserialize_u16 visit_u16 u16,
        deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64,
        deserialize_u128 visit_u128 u128,
        deserialize_i8 visit_i8 i8,
        deserialize_i16 visit_i16 i16,
        deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64,
        deserialize_i128 visit_i128 i128,
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &*self.0 {
            "true" => visitor.visit_bool(true),
            "false" => visitor.visit_bool(false),
            other => Err(serde::de::Error::custom(format!("`{other}` is neither true nor false"))),
        }
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0.parse() {
            Ok(number) => visitor.visit_f64(number),
            Err(_) => Err(serde::de::Error::custom(format!("`{}` is not a number, such as 0.5", self.0))),
        }
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_f64(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.0.into_deserializer())
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Cow::Borrowed(text) => visitor.visit_borrowed_str(text),
            Cow::Owned(text) => visitor.visit_string(text),
        }
    }

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Place {
        x: u32,
        #[serde(default)]
        y: u32,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Query {
        All,
        Some { state: Option<State>, limit: Option<u32>, name: Option<String>, old: Option<bool> },
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum State {
        Ready,
    }

    fn read(name: &str, params: &str) -> Result<Query, String> {
        Query::deserialize(ParamsDeserializer::new(name, params)).map_err(|error| error.to_string())
    }

    #[test]
    fn parameters_are_converted_to_their_types() {
        assert_eq!(read("all", ""), Ok(Query::All));
        let all = read("some", "state=ready&limit=7&name=a%20b+c&old=true");
        let state = Some(State::Ready);
        let name = Some("a b c".to_owned());
        assert_eq!(all, Ok(Query::Some { state, limit: Some(7), name, old: Some(true) }));
    }

    #[test]
    fn an_error_says_what_is_expected() {
        for (name, params, text) in [
            ("all", "x=1", "no parameters"),
            ("some", "limit=many", "`many` is not a whole number from 0 to 4294967295"),
            ("some", "limit=4294967296", "from 0 to 4294967295"),
            ("some", "limit=%2B7", "`+7` is not a whole number"),
            ("some", "limit=", "`` is not a whole number"),
            ("some", "old=yes", "`yes` is neither true nor false"),
            ("some", "state=Ready", "unknown variant `Ready`"),
            ("some", "name=a&name=a", "duplicate field"),
            ("some", "name=%ff", "UTF-8"),
            ("some", "name=%zz", "%25"),
            ("some", "name=%e", "%25"),
            ("some", "name=100%", "%25"),
            ("some", "na%me=a", "%25"),
        ] {
            let error = read(name, params).unwrap_err();
            assert!(error.contains(text), "{params}: {error}");
        }
    }

    #[test]
    fn unknown_and_repeated_parameters_are_rejected() {
        assert_eq!(from_params("x=1&y=2"), Ok(Place { x: 1, y: 2 }));
        for bad in ["", "x=1&x=1", "x=1&z=2", "x=", "x=%ff"] {
            assert!(from_params::<Place>(bad).is_err(), "{bad}");
        }
        assert!(from_params::<Place>("x=1&hue=2").unwrap_err().to_string().contains("unknown field `hue`"));
    }
}
