//! The library `cmsgpack`: MessagePack without its binary and extension types, as in Redis.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::args::{Args, Library};
use super::shape::Shape;
use crate::budget::{Budget, Buffer};

/// Deeper tables are packed as nil, so that cycles end.
const MAX_PACK_DEPTH: usize = 16;
const MAX_UNPACK_DEPTH: usize = 1000;
/// Lua's stack takes no more results of one function.
const MAX_RESULTS: usize = 8000;

const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const FLOAT_32: u8 = 0xca;
const FLOAT_64: u8 = 0xcb;
// Each of these markers is followed by those for the next wider forms, up to the `_LAST` one.
const UINT_8: u8 = 0xcc;
const UINT_LAST: u8 = 0xcf;
const INT_8: u8 = 0xd0;
const INT_LAST: u8 = 0xd3;
const STRING_8: u8 = 0xd9;
const STRING_LAST: u8 = 0xdb;
const ARRAY_16: u8 = 0xdc;
const ARRAY_LAST: u8 = 0xdd;
const MAP_16: u8 = 0xde;
const MAP_LAST: u8 = 0xdf;
// These markers hold a small length in their low bits.
const SHORT_MAP: u8 = 0x80;
const SHORT_ARRAY: u8 = 0x90;
const SHORT_STRING: u8 = 0xa0;

pub(super) fn define(cmsgpack: &Library) -> Result<()> {
    cmsgpack.function("pack", pack)?;
    cmsgpack.function("unpack", |args| unpack(args, 0, 0))?;
    cmsgpack.function("unpack_one", |args| unpack(args, 1, args.integer_or(2, 0)?))?;
    cmsgpack.function("unpack_limit", |args| unpack(args, args.integer(2)?, args.integer_or(3, 0)?))
}

fn pack(args: &Args) -> Result<LuaString> {
    if args.values.is_empty() {
        return Err(args.bad(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { budget: args.budget, packed: Buffer::new(args.budget) };
    args.values.iter().try_for_each(|value| packer.value(value, 0))?;
    packer.packed.finish(args.lua)
}

struct Packer<'a> {
    budget: &'a Budget,
    packed: Buffer<'a>,
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            Value::Boolean(value) => self.packed.push(&[if *value { TRUE } else { FALSE }]),
            Value::Integer(small @ -32..=127) => self.packed.push(&[*small as u8]),
            Value::Integer(negative @ ..0) => {
                self.sized(INT_8, 1, *negative as u64, 65 - negative.leading_ones())
            }
            Value::Integer(positive) => self.unsigned(UINT_8, 1, *positive as u64),
            Value::Number(number) if f64::from(*number as f32) == *number => {
                self.sized(FLOAT_32, 4, (*number as f32).to_bits().into(), 32)
            }
            Value::Number(number) => self.sized(FLOAT_64, 8, number.to_bits(), 64),
            Value::String(string) => {
                let string = string.as_bytes();
                match string.len() {
                    short @ ..32 => self.packed.push(&[SHORT_STRING | short as u8])?,
                    length => self.unsigned(STRING_8, 1, length as u64)?,
                }
                self.packed.push(&string)
            }
            Value::Table(table) if depth < MAX_PACK_DEPTH => self.table(table, depth + 1),
            _ => self.packed.push(&[NIL]),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let Shape { entries, last_index } = Shape::of(table, self.budget)?;
        let is_array = last_index == Some(entries);
        let (short, long) = if is_array { (SHORT_ARRAY, ARRAY_16) } else { (SHORT_MAP, MAP_16) };
        match entries {
            ..16 => self.packed.push(&[short | entries as u8])?,
            _ => self.unsigned(long, 2, entries as u64)?,
        }
        if is_array {
            return (1..=entries).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        table.for_each(|key, value| {
            self.value(&key, depth)?;
            self.value(&value, depth)
        })
    }

    fn unsigned(&mut self, marker: u8, width: usize, number: u64) -> Result<()> {
        self.sized(marker, width, number, 64 - number.leading_zeros())
    }

    /// Writes a number of `bits` bits in the narrowest form. `marker` is that for `width` bytes.
    fn sized(&mut self, marker: u8, width: usize, number: u64, bits: u32) -> Result<()> {
        let bytes = (bits.div_ceil(8) as usize).next_power_of_two().max(width);
        self.packed.push(&[marker + (bytes / width).ilog2() as u8])?;
        self.packed.push(&number.to_be_bytes()[8 - bytes..])
    }
}

/// Returns the next offset (-1 at the end) and up to `limit` values. If `limit` and `offset` are 0,
/// returns only values, and all of them.
fn unpack(args: &Args, limit: i64, offset: i64) -> Result<MultiValue> {
    let packed = args.string(1)?.as_bytes();
    let (Ok(limit), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    };
    let beyond =
        || Error::runtime(format!("Start offset {start} greater than input length {}.", packed.len()));
    let mut unpacker =
        Unpacker { lua: args.lua, budget: args.budget, rest: packed.get(start..).ok_or_else(beyond)? };
    let wants_all = limit == 0 && start == 0;
    let mut values = MultiValue::new();
    while !unpacker.rest.is_empty() && (wants_all || values.len() < limit) {
        if values.len() == MAX_RESULTS {
            return Err(Error::runtime(
                "too many return values at once; use unpack_one or unpack_limit instead.",
            ));
        }
        values.push_back(unpacker.value(0)?);
    }
    if !wants_all {
        let next = if unpacker.rest.is_empty() { -1 } else { (packed.len() - unpacker.rest.len()) as i64 };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

struct Unpacker<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        self.budget.step(1)?;
        if depth > MAX_UNPACK_DEPTH {
            return Err(Error::runtime("Too many nested data structures in input."));
        }
        let marker = self.take(1)?[0];
        let number = match marker {
            NIL => return Ok(Value::Nil),
            FALSE | TRUE => return Ok(Value::Boolean(marker == TRUE)),
            ..SHORT_MAP | 0xe0.. => f64::from(marker.cast_signed()),
            FLOAT_32 => f64::from(f32::from_bits(self.unsigned(4)? as u32)),
            FLOAT_64 => f64::from_bits(self.unsigned(8)?),
            UINT_8..=UINT_LAST => self.unsigned(1 << (marker - UINT_8))? as f64,
            INT_8..=INT_LAST => {
                let width = 1 << (marker - INT_8);
                let unused_bits = 64 - 8 * width;
                ((self.unsigned(width)? << unused_bits).cast_signed() >> unused_bits) as f64
            }
            _ => return self.collection(marker, depth + 1),
        };
        Ok(Value::Number(number))
    }

    /// Reads a string, an array or a map.
    fn collection(&mut self, marker: u8, depth: usize) -> Result<Value> {
        let (kind, length) = match marker {
            SHORT_MAP..SHORT_STRING => (marker & 0xf0, u64::from(marker & 0x0f)),
            SHORT_STRING..NIL => (SHORT_STRING, u64::from(marker - SHORT_STRING)),
            STRING_8..=STRING_LAST => (SHORT_STRING, self.unsigned(1 << (marker - STRING_8))?),
            ARRAY_16..=ARRAY_LAST => (SHORT_ARRAY, self.unsigned(2 << (marker - ARRAY_16))?),
            MAP_16..=MAP_LAST => (SHORT_MAP, self.unsigned(2 << (marker - MAP_16))?),
            _ => return Err(Error::runtime("Bad data format in input.")),
        };
        if kind == SHORT_STRING {
            return self.lua.create_string(self.take(length as usize)?).map(Value::String);
        }
        let table = self.lua.create_table()?;
        for index in 1..=length {
            let key = if kind == SHORT_MAP { self.value(depth)? } else { Value::Number(index as f64) };
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn unsigned(&mut self, width: usize) -> Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..length).ok_or_else(|| Error::runtime("Missing bytes in input."))
    }
}
