//! Redis's conversions between replies and Lua's values.

use bytes::Bytes;
use mlua::{IntoLua, Lua, LuaString, Result, Table, Value};
use quorate_redis::{Protocol, Reply};

use crate::budget::Budget;
use crate::number;

/// A table that is nested deeper becomes an error within the reply. This ends cycles.
const MAX_DEPTH: usize = 32;

/// What the running script has chosen with `redis.setresp`.
fn protocol(lua: &Lua) -> Protocol {
    lua.app_data_ref().map_or(Protocol::Resp2, |protocol| *protocol)
}

/// Converts an argument of a command, if it is a string or a number.
pub(crate) fn to_word(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(string) => Some(Bytes::copy_from_slice(&string.as_bytes())),
        Value::Integer(integer) => Some(number::shortest(*integer as f64).into()),
        Value::Number(number) => Some(number::shortest(*number).into()),
        _ => None,
    }
}

/// Converts the reply of a command.
pub(crate) fn to_lua(lua: &Lua, reply: Reply) -> Result<Value> {
    let tagged = |tag: &str, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
    match (reply, protocol(lua)) {
        (Reply::Simple(status), _) => tagged("ok", status.into_lua(lua)?),
        (Reply::Error(text), _) => tagged("err", text.into_lua(lua)?),
        (Reply::Integer(integer), _) => Ok(Value::Number(integer as f64)),
        (Reply::Bulk(bytes), _) => lua.create_string(bytes).map(Value::String),
        (Reply::Null | Reply::NullArray, Protocol::Resp2) => Ok(Value::Boolean(false)),
        (Reply::Null | Reply::NullArray, Protocol::Resp3) => Ok(Value::Nil),
        (Reply::Boolean(value), Protocol::Resp2) => Ok(Value::Integer(value.into())),
        (Reply::Boolean(value), Protocol::Resp3) => Ok(Value::Boolean(value)),
        (Reply::Double(text), Protocol::Resp2) | (Reply::Verbatim(text), _) => text.into_lua(lua),
        (Reply::Double(text), Protocol::Resp3) => tagged("double", text.parse::<f64>().ok().into_lua(lua)?),
        (Reply::Array(items) | Reply::Push(items), _) | (Reply::Set(items), Protocol::Resp2) => {
            lua.create_sequence_from(items.into_iter().map(Nested)).map(Value::Table)
        }
        (Reply::Set(items), Protocol::Resp3) => tagged(
            "set",
            Value::Table(lua.create_table_from(items.into_iter().map(|item| (Nested(item), true)))?),
        ),
        (Reply::Map(entries), Protocol::Resp2) => {
            to_lua(lua, Reply::Array(entries.into_iter().flat_map(<[Reply; 2]>::from).collect()))
        }
        (Reply::Map(entries), Protocol::Resp3) => {
            let entries = entries.into_iter().map(|(key, value)| (Nested(key), Nested(value)));
            tagged("map", Value::Table(lua.create_table_from(entries)?))
        }
    }
}

/// A part of a reply. It is converted when it enters its table, because mlua can hold only some
/// thousand values at once.
struct Nested(Reply);

impl IntoLua for Nested {
    fn into_lua(self, lua: &Lua) -> Result<Value> {
        to_lua(lua, self.0)
    }
}

/// Converts the result of a script. It runs no metamethod.
pub(crate) fn to_reply(lua: &Lua, budget: &Budget, value: Value) -> Result<Reply> {
    ReplyBuilder { budget, protocol: protocol(lua), bytes: 0 }.value(value, 0)
}

struct ReplyBuilder<'a> {
    budget: &'a Budget,
    protocol: Protocol,
    bytes: usize,
}

impl ReplyBuilder<'_> {
    fn value(&mut self, value: Value, depth: usize) -> Result<Reply> {
        self.count(size_of::<Reply>())?;
        Ok(match value {
            Value::String(string) => self.bulk(&string)?,
            Value::Integer(integer) => Reply::Integer(integer),
            Value::Number(number) if number.abs() < i64::MAX as f64 => Reply::Integer(number as i64),
            // Redis's result on x86.
            Value::Number(_) => Reply::Integer(i64::MIN),
            Value::Boolean(value) if self.protocol == Protocol::Resp3 => Reply::Boolean(value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth == MAX_DEPTH => Reply::error("reached lua stack limit"),
            Value::Table(table) => self.table(&table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    /// A table with one of Redis's tags stands for that type. Any other is an array up to its first nil.
    fn table(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        self.budget.check()?;
        if let Value::String(text) = table.raw_get("err")? {
            return Ok(Reply::Error(self.line(&text)?.trim_end_matches(['\r', '\n']).to_owned()));
        }
        if let Value::String(text) = table.raw_get("ok")? {
            return Ok(Reply::Simple(self.line(&text)?.into()));
        }
        match table.raw_get("double")? {
            Value::Integer(integer) => return Ok(Reply::Double(number::shortest(integer as f64))),
            Value::Number(number) => return Ok(Reply::Double(number::shortest(number))),
            _ => {}
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return Ok(Reply::bulk(self.line(&digits)?.replace(['\r', '\n'], " ")));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let (Value::String(_), Value::String(text)) =
                (verbatim.raw_get("format")?, verbatim.raw_get("string")?)
        {
            return self.bulk(&text);
        }
        if let Value::Table(map) = table.raw_get("map")? {
            let entries = map.pairs().map(|entry| {
                let (key, value) = entry?;
                Ok((self.value(key, depth)?, self.value(value, depth)?))
            });
            return entries.collect::<Result<_>>().map(Reply::Map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            let members = set.pairs::<Value, bool>().map(|entry| self.value(entry?.0, depth));
            return members.collect::<Result<_>>().map(Reply::Set);
        }
        table.sequence_values().map(|item| self.value(item?, depth)).collect::<Result<_>>().map(Reply::Array)
    }

    fn bulk(&mut self, string: &LuaString) -> Result<Reply> {
        let bytes = string.as_bytes();
        self.count(bytes.len())?;
        Ok(Reply::Bulk(Bytes::copy_from_slice(&bytes)))
    }

    fn line(&mut self, string: &LuaString) -> Result<String> {
        let text = string.to_string_lossy();
        self.count(text.len())?;
        Ok(text)
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes > self.budget.limits.reply_bytes {
            return Err(self.budget.reply_too_large());
        }
        self.budget.step(1)
    }
}
