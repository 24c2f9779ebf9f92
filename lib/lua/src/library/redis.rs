//! The library `redis`. The prelude adds `call` for each run, and builds `pcall` on it.

use bytes::Bytes;
use mlua::{Error, Lua, MultiValue, Result, Table, Value};
use quorate_redis::{Protocol, REDIS_VERSION, Reply};

use super::args::{Args, Library};
use crate::budget::{Aborted, Budget};
use crate::convert;
use crate::errors::raise;
use crate::script::sha1_hex;

/// Runs a command of a script. It gets the command's words, of which there is at least one. An error
/// ends the script, and `pcall` cannot catch it.
pub type Commands<'a> = dyn FnMut(Vec<Bytes>) -> std::result::Result<Reply, Aborted> + 'a;

const CONSTANTS: [(&str, u32); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

pub(super) fn define(redis: &Library) -> Result<()> {
    for (name, value) in CONSTANTS {
        redis.table.raw_set(name, value)?;
    }
    redis.table.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    let parts = REDIS_VERSION.split('.').flat_map(str::parse::<u32>);
    redis.table.raw_set("REDIS_VERSION_NUM", parts.fold(0, |number, part| number << 8 | part))?;
    redis.function("error_reply", error_reply)?;
    redis.function("status_reply", status_reply)?;
    redis.function("sha1hex", sha1hex)?;
    redis.function("setresp", set_protocol)?;
    redis.function("log", log)?;
    redis.function("set_repl", set_replication)?;
    redis.function("replicate_commands", |_| Ok(true))
}

/// `redis.call`.
pub(crate) fn call(lua: &Lua, budget: &Budget, commands: &mut Commands, values: MultiValue) -> Result<Value> {
    if values.is_empty() {
        return Err(raise("ERR Please specify at least one argument for this redis lib call"));
    }
    // Lua stores equal strings once, but each word is a copy.
    let strings = values.iter().filter_map(Value::as_string);
    if strings.map(|string| string.as_bytes().len()).sum::<usize>() > budget.limits.memory_bytes {
        return Err(budget.out_of_memory());
    }
    let words = values.into_iter().map(|value| convert::to_word(&value)).collect::<Option<_>>();
    let words =
        words.ok_or_else(|| raise("ERR Lua redis lib command arguments must be strings or integers"))?;
    match commands(words).map_err(|reason| budget.abort(reason))? {
        Reply::Error(text) => Err(raise(text)),
        reply => convert::to_lua(lua, reply),
    }
}

/// Builds `{tag = text}` from the only argument. A wrong argument gives an error reply.
fn tagged(args: &Args, tag: &str, text: fn(&[u8]) -> Vec<u8>) -> Result<Table> {
    match args.get(1) {
        Some(Value::String(given)) if args.values.len() == 1 => {
            args.lua.create_table_from([(tag, args.lua.create_string(text(&given.as_bytes()))?)])
        }
        _ => args.lua.create_table_from([("err", "ERR wrong number or type of arguments")]),
    }
}

fn status_reply(args: &Args) -> Result<Table> {
    tagged(args, "ok", <[u8]>::to_vec)
}

/// The first of several words is the error's code. A single word gets the code `ERR`.
fn error_reply(args: &Args) -> Result<Table> {
    tagged(args, "err", |text| {
        let text = text.strip_prefix(b"-").unwrap_or(text);
        if text.contains(&b' ') { text.to_vec() } else { [b"ERR ", text].concat() }
    })
}

fn sha1hex(args: &Args) -> Result<String> {
    if args.values.len() != 1 {
        return Err(raise("ERR wrong number of arguments"));
    }
    let text = args.lua.coerce_string(args.values[0].clone())?;
    Ok(text.map_or_else(|| sha1_hex(b""), |text| sha1_hex(&text.as_bytes())))
}

fn set_protocol(args: &Args) -> Result<()> {
    let protocol = match args.integer(1) {
        _ if args.values.len() != 1 => return Err(raise("ERR redis.setresp() requires one argument.")),
        Ok(2) => Protocol::Resp2,
        Ok(3) => Protocol::Resp3,
        _ => return Err(raise("ERR RESP version must be 2 or 3.")),
    };
    args.lua.set_app_data(protocol);
    Ok(())
}

/// Only checks its arguments. A script can run more than once, and must not fill the server's log.
fn log(args: &Args) -> Result<()> {
    match args.integer(1) {
        _ if args.values.len() < 2 => Err(raise("ERR redis.log() requires two arguments or more.")),
        Ok(0..=3) => Ok(()),
        Ok(_) => Err(raise("ERR Invalid debug level.")),
        Err(_) => Err(raise("ERR First argument must be a number (log level).")),
    }
}

/// Only checks its argument: every write is replicated.
fn set_replication(args: &Args) -> Result<()> {
    match args.integer(1) {
        _ if args.values.len() != 1 => Err(raise("ERR redis.set_repl() requires one argument.")),
        Ok(0..=3) | Err(Error::RuntimeError(_)) => Ok(()),
        _ => Err(raise("ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}
