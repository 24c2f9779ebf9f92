//! `cjson.encode`.

use mlua::{Error, LuaString, Result, Table, Value};

use super::Settings;
use crate::budget::{Budget, Buffer};
use crate::library::args::{Args, type_name};
use crate::library::shape::Shape;
use crate::number;

/// An array up to this length may have any number of holes. A longer one must be half full.
const SHORT_ARRAY: usize = 10;

pub(super) fn encode(args: &Args, value: &Value) -> Result<LuaString> {
    let mut encoder =
        Encoder { budget: args.budget, settings: Settings::of(args.lua), json: Buffer::new(args.budget) };
    encoder.value(value, 0)?;
    encoder.json.finish(args.lua)
}

struct Encoder<'a> {
    budget: &'a Budget,
    settings: Settings,
    json: Buffer<'a>,
}

fn unsupported(kind: &str, why: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {why}"))
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            _ if value.is_nil() || value.is_null() => self.json.push(b"null"),
            Value::Boolean(value) => self.json.push(if *value { b"true" } else { b"false" }),
            Value::Integer(integer) => self.number(*integer as f64),
            Value::Number(number) => self.number(*number),
            Value::String(string) => self.string(&string.as_bytes()),
            Value::Table(table) => self.table(table, depth + 1),
            other => Err(unsupported(type_name(other), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if !number.is_finite() && !self.settings.encodes_invalid_numbers {
            return Err(unsupported("number", "must not be NaN or Inf"));
        }
        let number = if number.is_nan() { number.abs() } else { number };
        self.json.push(number::general(number, self.settings.digits).as_bytes())
    }

    fn string(&mut self, mut string: &[u8]) -> Result<()> {
        self.json.push(b"\"")?;
        while let Some(at) = string.iter().position(|byte| byte.is_ascii_control() || b"\"\\/".contains(byte))
        {
            self.json.push(&string[..at])?;
            match string[at] {
                0x08 => self.json.push(b"\\b")?,
                0x0c => self.json.push(b"\\f")?,
                b'\n' => self.json.push(b"\\n")?,
                b'\r' => self.json.push(b"\\r")?,
                b'\t' => self.json.push(b"\\t")?,
                byte if byte.is_ascii_control() => self.json.push(format!("\\u{byte:04x}").as_bytes())?,
                byte => self.json.push(&[b'\\', byte])?,
            }
            string = &string[at + 1..];
        }
        self.json.push(string)?;
        self.json.push(b"\"")
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if depth > self.settings.encode_depth {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let shape = Shape::of(table, self.budget)?;
        match shape.last_index {
            None | Some(0) => self.object(table, depth),
            Some(last) if last <= SHORT_ARRAY.max(2 * shape.entries) => self.array(table, last, depth),
            Some(_) if self.settings.encodes_sparse_arrays => self.object(table, depth),
            Some(_) => Err(unsupported("table", "excessively sparse array")),
        }
    }

    fn array(&mut self, table: &Table, length: usize, depth: usize) -> Result<()> {
        for index in 1..=length {
            self.json.push(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.json.push(b"]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.json.push(b"{")?;
        for (index, entry) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = entry?;
            self.json.push(if index == 0 { b"" } else { b"," })?;
            let quote: &[u8] = match key {
                Value::String(_) => b"",
                Value::Integer(_) | Value::Number(_) => b"\"",
                _ => return Err(unsupported(type_name(&key), "table key must be a number or string")),
            };
            self.json.push(quote)?;
            self.value(&key, depth)?;
            self.json.push(quote)?;
            self.json.push(b":")?;
            self.value(&value, depth)?;
        }
        self.json.push(b"}")
    }
}
