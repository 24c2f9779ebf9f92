//! A deserializer that finds out what a type expects at one place within it.
//!
//! It leads `Deserialize` straight to that place, notes which method it calls there, and ends the
//! attempt with an error. The value at that place is never built, so no check of the type can reject it.

use std::any::type_name;
use std::cell::Cell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde_json::Value;

/// One level of the way to a place: the values that come before it. These are the name of a field or a
/// variant, the key of a map, or the earlier elements of a tuple.
pub(super) type Step = Vec<Value>;

/// What a type expects.
#[derive(Debug, Clone, Copy)]
pub(super) enum Expected {
    Unknown,
    Bool,
    /// With its `format` in JSON Schema.
    Integer(&'static str),
    Float,
    Char,
    Text,
    Bytes,
    Unit,
    UnitVariant,
    Option,
    Newtype,
    List,
    Tuple(usize),
    Map,
    Struct(Named),
    StructVariant(&'static [&'static str]),
    Enum(Named),
}

/// A struct or an enum.
#[derive(Debug, Clone, Copy)]
pub(super) struct Named {
    pub(super) name: &'static str,
    /// Distinguishes types with the same name, such as the instances of a generic type.
    pub(super) id: &'static str,
    /// Its fields or variants, with their aliases.
    pub(super) members: &'static [&'static str],
}

/// Why an attempt has ended.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("{self:?}")]
pub(super) enum Stop {
    /// The place was reached.
    Expects(Expected),
    /// The struct has accepted its fields.
    Complete,
    Missing(&'static str),
    Repeated(&'static str),
    Other,
}

impl serde::de::Error for Stop {
    fn custom<T: Display>(_: T) -> Self {
        Self::Other
    }

    fn missing_field(field: &'static str) -> Self {
        Self::Missing(field)
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self::Repeated(field)
    }
}

/// Leads `T` along `path`. With `entries`, it gives the struct there these names and values, in turns.
pub(super) fn probe<T: DeserializeOwned>(path: &[Step], entries: Option<&[Value]>) -> Stop {
    let result = Cell::new(Stop::Other);
    // Neither a value nor a panic says anything about the place.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(T::deserialize(Probe { path, entries, result: &result }))));
    result.get()
}

#[derive(Clone, Copy)]
struct Probe<'a> {
    /// The rest of the way.
    path: &'a [Step],
    entries: Option<&'a [Value]>,
    /// Not only in the error, because the types on the way may replace that.
    result: &'a Cell<Stop>,
}

impl<'a> Probe<'a> {
    fn stop<T>(self, result: Stop) -> Result<T, Stop> {
        if self.path.is_empty() {
            self.result.set(result);
        }
        Err(Stop::Other)
    }

    /// Handles a type that contains others. `visit` passes them to its visitor.
    fn enter<T>(
        self,
        expected: Expected,
        visit: impl FnOnce(Feed<'a>) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        match (self.path.split_first(), self.entries) {
            (Some((values, path)), _) => visit(Feed { values, then: Some(Self { path, ..self }) }),
            (None, Some(values)) => {
                self.stop(visit(Feed { values, then: None }).err().unwrap_or(Stop::Complete))
            }
            (None, None) => self.stop(Stop::Expects(expected)),
        }
    }
}

macro_rules! leaves {
    ($($method:ident => $expected:expr,)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Stop> {
            self.stop(Stop::Expects($expected))
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Stop;

    leaves! {
        deserialize_any => Expected::Unknown,
        deserialize_ignored_any => Expected::Unknown,
        deserialize_bool => Expected::Bool,
        deserialize_i8 => Expected::Integer("int8"),
        deserialize_i16 => Expected::Integer("int16"),
        deserialize_i32 => Expected::Integer("int32"),
        deserialize_i64 => Expected::Integer("int64"),
        deserialize_i128 => Expected::Integer("int128"),
        deserialize_u8 => Expected::Integer("uint8"),
        deserialize_u16 => Expected::Integer("uint16"),
        deserialize_u32 => Expected::Integer("uint32"),
        deserialize_u64 => Expected::Integer("uint64"),
        deserialize_u128 => Expected::Integer("uint128"),
        deserialize_f32 => Expected::Float,
        deserialize_f64 => Expected::Float,
        deserialize_char => Expected::Char,
        deserialize_str => Expected::Text,
        deserialize_string => Expected::Text,
        deserialize_identifier => Expected::Text,
        deserialize_bytes => Expected::Bytes,
        deserialize_byte_buf => Expected::Bytes,
        deserialize_unit => Expected::Unit,
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.enter(Expected::Option, |feed| visitor.visit_some(feed.into_probe()?))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.enter(Expected::Newtype, |feed| visitor.visit_newtype_struct(feed.into_probe()?))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.enter(Expected::List, |feed| visitor.visit_seq(feed))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stop> {
        self.enter(Expected::Tuple(len), |feed| visitor.visit_seq(feed))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.enter(Expected::Map, |feed| visitor.visit_map(feed))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        members: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.enter(Expected::Struct(Named { name, id: type_name::<V>(), members }), |feed| {
            visitor.visit_map(feed)
        })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        members: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.enter(Expected::Enum(Named { name, id: type_name::<V>(), members }), |feed| {
            visitor.visit_enum(feed)
        })
    }
}

impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = Stop;

    fn unit_variant(self) -> Result<(), Stop> {
        self.stop(Stop::Expects(Expected::UnitVariant))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Stop> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.enter(Expected::StructVariant(fields), |feed| visitor.visit_map(feed))
    }
}

/// The parts of a list, a map or an enum: some values, and then the probe.
struct Feed<'a> {
    values: &'a [Value],
    then: Option<Probe<'a>>,
}

impl<'a> Feed<'a> {
    fn next<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Stop> {
        match self.values.split_off_first() {
            Some(value) => seed.deserialize(value.clone()).map(Some).map_err(|_| Stop::Other),
            None => self.then.take().map(|probe| seed.deserialize(probe)).transpose(),
        }
    }

    fn into_probe(self) -> Result<Probe<'a>, Stop> {
        self.then.ok_or(Stop::Other)
    }
}

impl<'de> SeqAccess<'de> for Feed<'_> {
    type Error = Stop;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Stop> {
        self.next(seed)
    }
}

impl<'de> MapAccess<'de> for Feed<'_> {
    type Error = Stop;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Stop> {
        self.next(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Stop> {
        self.next(seed)?.ok_or(Stop::Other)
    }
}

impl<'de, 'a> EnumAccess<'de> for Feed<'a> {
    type Error = Stop;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<(S::Value, Probe<'a>), Stop> {
        Ok((self.next(seed)?.ok_or(Stop::Other)?, self.into_probe()?))
    }
}
