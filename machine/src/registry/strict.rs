//! Strict decoding of requests. A field that this build does not know may have been important to
//! the sender, so it is an error.
//!
//! serde is lenient in two ways. It reads a struct from a list, by position, and it skips unknown
//! fields unless the type has the attribute `deny_unknown_fields`. `Strict` wraps a deserializer
//! and rejects both at any depth, so it also works for the types of users' services. serde's
//! derived code already rejects repeated fields.

use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use serde::Deserialize;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, Unexpected, VariantAccess,
    Visitor,
};

use crate::number;

/// Decodes a JSON text strictly.
///
/// # Errors
/// If the text is not valid JSON, does not match the type, has unknown or repeated fields, has a
/// list instead of an object, or continues after the value.
pub fn from_json<'de, T: Deserialize<'de>>(text: &'de [u8]) -> Result<T, serde_json::Error> {
    read(serde_json::Deserializer::from_slice(text), text)
}

/// Like [`from_json`], but faster, because no string needs a check of its UTF-8.
pub(super) fn from_text<'de, T: Deserialize<'de>>(text: &'de str) -> Result<T, serde_json::Error> {
    read(serde_json::Deserializer::from_str(text), text.as_bytes())
}

fn read<'de, T: Deserialize<'de>, R: serde_json::de::Read<'de>>(
    mut json: serde_json::Deserializer<R>,
    text: &[u8],
) -> Result<T, serde_json::Error> {
    let value = T::deserialize(Strict(&mut json)).map_err(|error| naming_json_field(error, text))?;
    json.end()?;
    Ok(value)
}

/// The error for an unknown field lies between its name and its value. So the text before it, read
/// as any JSON, ends in that field. Reading it as the request's type would compile each decoder twice.
fn naming_json_field(error: serde_json::Error, text: &[u8]) -> serde_json::Error {
    let lines = text.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    let before = text.get(..lines.map(<[u8]>::len).sum::<usize>() + error.column()).unwrap_or_default();
    let mut json = serde_json::Deserializer::from_slice(before);
    naming_field::<serde_json::Value, _>(error, || serde_path_to_error::deserialize(&mut json))
}

/// How the error for an unknown field begins, if the field has no name yet.
const UNKNOWN_FIELD: &str = "unknown field in the request";

/// Adds the name to the error for an unknown field. Keeping track of the names would slow down all
/// requests, so `again` decodes the invalid one a second time.
pub(super) fn naming_field<T, E: serde::de::Error>(
    error: E,
    again: impl FnOnce() -> Result<T, serde_path_to_error::Error<E>>,
) -> E {
    let text = error.to_string();
    let Some(rest) = text.strip_prefix(UNKNOWN_FIELD) else { return error };
    let field = again().err().and_then(|found| found.path().iter().next_back().map(ToString::to_string));
    field.map_or(error, |field| E::custom(format!("unknown field `{field}` in the request{rest}")))
}

/// A deserializer that rejects unknown fields, and lists instead of structs.
pub(super) struct Strict<D>(pub(super) D);

/// Decodes a value in a map or a list strictly.
pub(super) struct StrictSeed<T>(pub(super) PhantomData<T>);

impl<'de, T: Deserialize<'de>> DeserializeSeed<'de> for StrictSeed<T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        T::deserialize(Strict(deserializer))
    }
}

/// Wraps a visitor, so that nested values are decoded strictly too. `STRUCT`: the type has named
/// fields.
struct Within<V, const STRUCT: bool> {
    visitor: V,
}

impl<V> Within<V, false> {
    fn any(visitor: V) -> Self {
        Self { visitor }
    }
}

impl<V> Within<V, true> {
    fn named(visitor: V) -> Self {
        Self { visitor }
    }
}

macro_rules! forward {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.0.$method(Within::any(visitor))
        }
    )*};
}

macro_rules! numbers {
    ($($method:ident $kind:ty,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            let range = i128::from(<$kind>::MIN)..=i128::from(<$kind>::MAX);
            self.0.$method(Number { visitor, range })
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Strict<D> {
    type Error = D::Error;

    forward! {
        deserialize_any deserialize_bool deserialize_u128 deserialize_i128 deserialize_f32 deserialize_f64
        deserialize_char deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf deserialize_option
        deserialize_unit deserialize_seq deserialize_map deserialize_identifier
    }

    numbers! {
        deserialize_u8 u8,
        deserialize_u16 u16,
        deserialize_u32 u32,
        deserialize_u64 u64,
        deserialize_i8 i8,
        deserialize_i16 i16,
        deserialize_i32 i32,
        deserialize_i64 i64,
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_unit_struct(name, Within::any(visitor))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_newtype_struct(name, Within::any(visitor))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_tuple(len, Within::any(visitor))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_tuple_struct(name, len, Within::any(visitor))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_struct(name, fields, Within::named(visitor))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_enum(name, variants, Within::any(visitor))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, D::Error> {
        Err(D::Error::custom(format_args!("{UNKNOWN_FIELD}; nothing was done")))
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

macro_rules! visit {
    ($($method:ident($value:ty))*) => {$(
        fn $method<E: serde::de::Error>(self, value: $value) -> Result<V::Value, E> {
            self.visitor.$method(value)
        }
    )*};
}

impl<'de, V: Visitor<'de>, const STRUCT: bool> Visitor<'de> for Within<V, STRUCT> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.visitor.expecting(f)
    }

    visit! {
        visit_bool(bool) visit_i8(i8) visit_i16(i16) visit_i32(i32) visit_i64(i64) visit_i128(i128) visit_u8(u8)
        visit_u16(u16) visit_u32(u32) visit_u64(u64) visit_u128(u128) visit_f32(f32) visit_f64(f64) visit_char(char)
        visit_str(&str) visit_borrowed_str(&'de str) visit_string(String) visit_bytes(&[u8])
        visit_borrowed_bytes(&'de [u8]) visit_byte_buf(Vec<u8>)
    }

    fn visit_none<E: serde::de::Error>(self) -> Result<V::Value, E> {
        self.visitor.visit_none()
    }

    fn visit_unit<E: serde::de::Error>(self) -> Result<V::Value, E> {
        self.visitor.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        self.visitor.visit_some(Strict(deserializer))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        self.visitor.visit_newtype_struct(Strict(deserializer))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        if STRUCT {
            return Err(A::Error::invalid_type(Unexpected::Other("a list"), &"an object with named fields"));
        }
        self.visitor.visit_seq(Strict(access))
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_map(Strict(access))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_enum(Strict(access))
    }
}

/// Wraps the visitor of a whole number, to report the accepted range. serde's message only names
/// the Rust type.
struct Number<V> {
    visitor: V,
    range: RangeInclusive<i128>,
}

impl<V> Number<V> {
    fn check<E: serde::de::Error>(&self, number: impl Into<i128>, shown: Unexpected<'_>) -> Result<(), E> {
        if self.range.contains(&number.into()) {
            Ok(())
        } else {
            Err(E::invalid_value(shown, &&*number::expected(&self.range)))
        }
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Number<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&number::expected(&self.range))
    }

    visit! {
        visit_u8(u8) visit_u16(u16) visit_u32(u32) visit_i8(i8) visit_i16(i16) visit_i32(i32)
    }

    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<V::Value, E> {
        self.check(number, Unexpected::Unsigned(number))?;
        self.visitor.visit_u64(number)
    }

    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<V::Value, E> {
        self.check(number, Unexpected::Signed(number))?;
        self.visitor.visit_i64(number)
    }
}

/// Wraps a seed, so that it decodes strictly.
struct Seed<S>(S);

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Seed<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Strict(deserializer))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Strict<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(Seed(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Strict<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(Seed(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Seed(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Strict<A> {
    type Error = A::Error;
    type Variant = Strict<A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Strict<A::Variant>), A::Error> {
        let (value, variant) = self.0.variant_seed(Seed(seed))?;
        Ok((value, Strict(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Strict<A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Seed(seed))
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        self.0.tuple_variant(len, Within::any(visitor))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.0.struct_variant(fields, Within::named(visitor))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// A type without `deny_unknown_fields`.
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Careless {
        Move { to: Option<Place>, tags: Vec<String> },
        Mark(Place),
        Count(u64),
        Rows(BTreeMap<String, Place>),
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Place {
        x: u32,
        #[serde(default)]
        y: u32,
    }

    fn read(text: &str) -> Result<Careless, String> {
        from_json(text.as_bytes()).map_err(|error| error.to_string())
    }

    #[test]
    fn valid_texts_are_decoded_as_usual() {
        let place = Place { x: 1, y: 2 };
        let to = Some(Place { x: 1, y: 0 });
        assert_eq!(read(r#"{"mark":{"x":1,"y":2}}"#), Ok(Careless::Mark(place)));
        assert_eq!(
            read(r#"{"move":{"to":{"x":1},"tags":["a"]}}"#),
            Ok(Careless::Move { to, tags: vec!["a".into()] })
        );
        assert_eq!(
            read(r#"{"move":{"to":null,"tags":[]}}"#),
            Ok(Careless::Move { to: None, tags: Vec::new() })
        );
        assert_eq!(read(r#" {"count":7} "#), Ok(Careless::Count(7)));
        assert!(read(r#"{"rows":{"a":{"x":1},"b":{"x":2}}}"#).is_ok());
    }

    #[test]
    fn invalid_texts_are_rejected_at_any_depth() {
        for text in [
            r#"{"mark":[1,2]}"#,
            r#"{"move":[null,[]]}"#,
            r#"{"move":{"to":[1,2],"tags":[]}}"#,
            r#"{"mark":{"x":1,"z":3}}"#,
            r#"{"move":{"to":{"x":1,"z":[{}]},"tags":[]}}"#,
            r#"{"move":{"to":null,"tags":[],"colour":{}}}"#,
            r#"{"rows":{"a":[1]}}"#,
            r#"{"mark":{"x":1,"x":1}}"#,
            r#"{"mark":{"x":1}}}"#,
            r#"{"mark":{"x":1}} {}"#,
            r#"{"mark":{"x":1},"count":7}"#,
            r#"{"count":"7"}"#,
        ] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_error_names_an_unknown_field() {
        for text in [
            r#"{"mark":{"x":1,"hue":3}}"#,
            r#"{"move":{"to":{"hue":[{}],"x":1},"tags":[]}}"#,
            "{\"move\": {\r\n \"tags\": [\"é:\"],\n \"h\\u0075e\" :\n {\"x\": 1}}}",
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with("unknown field `hue` in the request; nothing was done"), "{error}");
        }
    }

    #[test]
    fn an_error_names_the_range_of_a_number() {
        let error = read(r#"{"mark":{"x":4294967296}}"#).unwrap_err();
        assert!(error.contains("expected a whole number from 0 to 4294967295"), "{error}");
        let error = read(r#"{"mark":{"x":"1"}}"#).unwrap_err();
        assert!(error.contains("expected a whole number from 0 to 4294967295"), "{error}");
        assert!(read(r#"{"count":-1}"#).unwrap_err().contains("from 0 to 18446744073709551615"));
        assert!(read(r#"{"count":1.5}"#).unwrap_err().contains("a whole number"));
    }
}
