//! Replaces those functions on strings that can run for long in Lua's C code: the ones that take a
//! pattern, `string.rep` and `table.concat`.

use std::ops::Range;

use mlua::{Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Value};

use super::args::{Args, Library, type_name};
use super::matcher::{Capture, Matcher};
use crate::budget::Buffer;

pub(super) fn define(string: &Library) -> Result<()> {
    string.function("find", find)?;
    string.function("match", first_match)?;
    string.function("rep", repeat)?;
    // The prelude wraps these two.
    string.function("gmatch", next_match)?;
    string.function("gsub", substitute)
}

/// One match in a text.
struct Found<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    range: Range<usize>,
    captures: &'a [Capture],
}

impl Found<'_> {
    fn value(&self, capture: &Capture) -> Result<Value> {
        match capture {
            Capture::Text(range) => self.lua.create_string(&self.text[range.clone()]).map(Value::String),
            Capture::Position(offset) => Ok(position(*offset + 1)),
            Capture::Open(_) => Err(Error::runtime("unfinished capture")),
        }
    }

    fn captures(&self) -> Result<MultiValue> {
        self.captures.iter().map(|capture| self.value(capture)).collect()
    }

    /// The captures, or the whole match if the pattern has none.
    fn values(&self) -> Result<MultiValue> {
        match self.captures {
            [] => self.value(&Capture::Text(self.range.clone()))?.into_lua_multi(self.lua),
            _ => self.captures(),
        }
    }

    /// Appends a replacement string, with its `%0` to `%9` filled in.
    fn expand(&self, mut template: &[u8], result: &mut Buffer) -> Result<()> {
        while let Some(percent) = memchr::memchr(b'%', template) {
            result.push(&template[..percent])?;
            match template.get(percent + 1).copied().unwrap_or(0) {
                b'0' => result.push(&self.text[self.range.clone()])?,
                b'1' if self.captures.is_empty() => result.push(&self.text[self.range.clone()])?,
                digit @ b'1'..=b'9' => match self.captures.get(usize::from(digit - b'1')) {
                    Some(Capture::Text(range)) => result.push(&self.text[range.clone()])?,
                    Some(Capture::Position(offset)) => result.push((offset + 1).to_string().as_bytes())?,
                    Some(Capture::Open(_)) => return Err(Error::runtime("unfinished capture")),
                    None => return Err(Error::runtime("invalid capture index")),
                },
                other => result.push(&[other])?,
            }
            template = template.get(percent + 2..).unwrap_or_default();
        }
        result.push(template)
    }

    /// Appends what a replacement function has returned.
    fn replace(&self, replacement: Value, result: &mut Buffer) -> Result<()> {
        if matches!(replacement, Value::Nil | Value::Boolean(false)) {
            return result.push(&self.text[self.range.clone()]);
        }
        let kind = type_name(&replacement);
        let invalid = || Error::runtime(format!("invalid replacement value (a {kind})"));
        result.push(&self.lua.coerce_string(replacement)?.ok_or_else(invalid)?.as_bytes())
    }
}

fn position(offset: usize) -> Value {
    Value::Number(offset as f64)
}

/// The offset for the third argument, which counts from 1, or from the end if it is negative.
fn start(args: &Args, text: &[u8]) -> Result<usize> {
    let (position, length) = (args.integer_or(3, 1)?, text.len() as i64);
    Ok(if position < 0 { length + position } else { position - 1 }.clamp(0, length) as usize)
}

fn find(args: &Args) -> Result<MultiValue> {
    let (lua, text, pattern) = (args.lua, args.string(1)?.as_bytes(), args.string(2)?.as_bytes());
    let from = start(args, &text)?;
    let mut before_zero = pattern.iter().take_while(|byte| **byte != 0);
    if args.is_true(4) || !before_zero.any(|byte| b"^$*+?.([%-".contains(byte)) {
        return match memchr::memmem::find(&text[from..], &pattern) {
            Some(offset) => (from + offset + 1, from + offset + pattern.len()).into_lua_multi(lua),
            None => Value::Nil.into_lua_multi(lua),
        };
    }
    let mut matcher = Matcher::new(args.budget, &text, &pattern);
    let Some(range) = matcher.find(from)? else { return Value::Nil.into_lua_multi(lua) };
    let found = Found { lua, text: &text, range, captures: &matcher.captures };
    (found.range.start + 1, found.range.end, found.captures()?).into_lua_multi(lua)
}

fn first_match(args: &Args) -> Result<MultiValue> {
    let (lua, text, pattern) = (args.lua, args.string(1)?.as_bytes(), args.string(2)?.as_bytes());
    let mut matcher = Matcher::new(args.budget, &text, &pattern);
    let Some(range) = matcher.find(start(args, &text)?)? else { return Value::Nil.into_lua_multi(lua) };
    Found { lua, text: &text, range, captures: &matcher.captures }.values()
}

/// One step of `gmatch`, from the offset in the third argument. Returns the offset for the next
/// step, and the values of the match.
fn next_match(args: &Args) -> Result<(usize, MultiValue)> {
    let (lua, text, pattern) = (args.lua, args.string(1)?.as_bytes(), args.string(2)?.as_bytes());
    let mut matcher = Matcher::unanchored(args.budget, &text, &pattern);
    let Some(range) = matcher.find(args.integer(3)? as usize)? else {
        return Ok((text.len() + 1, MultiValue::new()));
    };
    let next = range.end + usize::from(range.is_empty());
    Ok((next, Found { lua, text: &text, range, captures: &matcher.captures }.values()?))
}

enum Replacement {
    Template(LuaString),
    /// Returns what `pcall` returns, because mlua would turn a raised value into a text.
    Protected(Function),
}

/// `gsub`. Returns the new string and the number of matches, or `nil` and the error of a replacement
/// function.
fn substitute(args: &Args) -> Result<(Option<LuaString>, Value)> {
    let (lua, text, pattern) = (args.lua, args.string(1)?.as_bytes(), args.string(2)?.as_bytes());
    let at_most = args.integer_or(4, i64::MAX)?;
    let replacement = match args.get(3) {
        Some(Value::Function(function)) => Replacement::Protected(function.clone()),
        Some(Value::String(_) | Value::Integer(_) | Value::Number(_)) => {
            Replacement::Template(args.string(3)?)
        }
        _ => return Err(args.bad(3, "string/function/table expected")),
    };
    let mut matcher = Matcher::new(args.budget, &text, &pattern);
    let at_most = if matcher.is_anchored() { at_most.min(1) } else { at_most };
    let mut result = Buffer::new(args.budget);
    let (mut count, mut copied, mut from) = (0, 0, 0);
    while count < at_most
        && let Some(range) = matcher.find(from)?
    {
        result.push(&text[copied..range.start])?;
        (count, copied, from) = (count + 1, range.end, range.end + usize::from(range.is_empty()));
        let found = Found { lua, text: &text, range, captures: &matcher.captures };
        match &replacement {
            Replacement::Template(template) => found.expand(&template.as_bytes(), &mut result)?,
            Replacement::Protected(function) => match function.call(found.values()?)? {
                (true, value) => found.replace(value, &mut result)?,
                (false, error) => return Ok((None, error)),
            },
        }
    }
    result.push(&text[copied..])?;
    Ok((Some(result.finish(lua)?), Value::Integer(count)))
}

fn repeat(args: &Args) -> Result<LuaString> {
    let (text, times) = (args.string(1)?.as_bytes(), usize::try_from(args.integer(2)?).unwrap_or(0));
    if text.len().saturating_mul(times) > args.budget.limits.memory_bytes {
        return Err(args.budget.out_of_memory());
    }
    args.lua.create_string(text.repeat(times))
}

/// `table.concat`.
pub(super) fn concat(args: &Args) -> Result<LuaString> {
    let separator = args.get(2).map(|_| args.string(2)).transpose()?;
    let table = args.table(1)?;
    let (first, last) = (args.integer_or(3, 1)?, args.integer_or(4, table.raw_len() as i64)?);
    let mut result = Buffer::new(args.budget);
    for index in first..=last {
        let value: Value = table.raw_get(index)?;
        let kind = type_name(&value);
        let invalid =
            || Error::runtime(format!("invalid value ({kind}) at index {index} in table for 'concat'"));
        result.push(&args.lua.coerce_string(value)?.ok_or_else(invalid)?.as_bytes())?;
        if let Some(separator) = separator.as_ref().filter(|_| index < last) {
            result.push(&separator.as_bytes())?;
        }
    }
    result.finish(args.lua)
}
