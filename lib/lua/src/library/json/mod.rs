//! The library `cjson`, with the output and the error texts of Redis's. Its strings are any bytes,
//! so serde_json cannot do this job.

mod decode;
mod encode;

use mlua::{Lua, Result, Value};

use super::args::{Args, Library};

const MAX_DEPTH: usize = 1000;
const MAX_DIGITS: usize = 14;

/// What a script can configure. It lasts until the script ends.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    encode_depth: usize,
    decode_depth: usize,
    digits: usize,
    encodes_invalid_numbers: bool,
    encodes_sparse_arrays: bool,
    /// Has no effect.
    keeps_buffer: bool,
}

impl Settings {
    fn of(lua: &Lua) -> Settings {
        let default = Settings {
            encode_depth: MAX_DEPTH,
            decode_depth: MAX_DEPTH,
            digits: MAX_DIGITS,
            encodes_invalid_numbers: false,
            encodes_sparse_arrays: false,
            keeps_buffer: true,
        };
        lua.app_data_ref().map_or(default, |settings| *settings)
    }
}

pub(super) fn define(cjson: &Library) -> Result<()> {
    cjson.table.raw_set("null", Value::NULL)?;
    cjson.function("encode", |args| encode::encode(args, only_argument(args)?))?;
    cjson.function("decode", |args| only_argument(args).and_then(|_| decode::decode(args)))?;
    cjson.function("encode_max_depth", |args| number(args, MAX_DEPTH, |all| &mut all.encode_depth))?;
    cjson.function("decode_max_depth", |args| number(args, MAX_DEPTH, |all| &mut all.decode_depth))?;
    cjson.function("encode_number_precision", |args| number(args, MAX_DIGITS, |all| &mut all.digits))?;
    cjson.function("encode_invalid_numbers", |args| flag(args, |all| &mut all.encodes_invalid_numbers))?;
    cjson.function("encode_sparse_array", |args| flag(args, |all| &mut all.encodes_sparse_arrays))?;
    cjson.function("encode_keep_buffer", |args| flag(args, |all| &mut all.keeps_buffer))
}

fn only_argument<'a>(args: &'a Args) -> Result<&'a Value> {
    args.values.front().filter(|_| args.values.len() == 1).ok_or_else(|| args.bad(1, "expected 1 argument"))
}

/// Sets a number if there is an argument, and returns it.
fn number(args: &Args, max: usize, field: fn(&mut Settings) -> &mut usize) -> Result<usize> {
    let mut settings = Settings::of(args.lua);
    let value = args.integer_or(1, *field(&mut settings) as i64)? as usize;
    if !(1..=max).contains(&value) {
        return Err(args.bad(1, &format!("expected integer between 1 and {max}")));
    }
    *field(&mut settings) = value;
    args.lua.set_app_data(settings);
    Ok(value)
}

/// Sets a flag if there is an argument, and returns it.
fn flag(args: &Args, field: fn(&mut Settings) -> &mut bool) -> Result<bool> {
    let mut settings = Settings::of(args.lua);
    let value = match args.get(1) {
        None => *field(&mut settings),
        Some(Value::Boolean(value)) => *value,
        Some(Value::String(word)) if word == "on" || word == "off" => word == "on",
        Some(_) => return Err(args.bad(1, "invalid option")),
    };
    *field(&mut settings) = value;
    args.lua.set_app_data(settings);
    Ok(value)
}
