//! The global variables that a script sees.
//!
//! Lua's own functions are used where they end quickly and keep no state. `prelude.lua` lists them,
//! guards some, and makes all tables read-only. The others are written in the modules here, within
//! the script's [`Budget`].

mod args;
mod bit;
mod json;
mod matcher;
mod msgpack;
mod random;
mod redis;
mod shape;
mod strings;

use std::rc::Rc;

use mlua::{Function, Lua, Result, Table, Value};
use quorate_redis::Protocol;

use self::args::Library;
use crate::budget::Budget;
use crate::errors;

pub use self::redis::Commands;
pub(crate) use self::redis::call;

/// What the prelude returns.
pub(crate) struct Environment {
    /// The read-only table of a script's global variables.
    pub(crate) globals: Table,
    /// Takes a script, `KEYS`, `ARGV` and `redis.call`. Returns `true` and the script's result, or
    /// `false` and what [`errors::describe`] made of its error.
    pub(crate) run: Function,
}

pub(crate) fn install(lua: &Lua, budget: &Rc<Budget>) -> Result<Environment> {
    let library = |name: &str, define: fn(&Library) -> Result<()>| {
        let table = lua.globals().get::<Option<Table>>(name)?.map_or_else(|| lua.create_table(), Ok)?;
        lua.globals().set(name, &table)?;
        define(&Library { lua, budget, table })
    };
    library("bit", bit::define)?;
    library("cjson", json::define)?;
    library("cmsgpack", msgpack::define)?;
    library("math", random::define)?;
    library("redis", redis::define)?;
    library("string", strings::define)?;
    library("table", |table| table.function("concat", strings::concat))?;
    library("os", |os| os.function("clock", |args| Ok(args.budget.elapsed().as_secs_f64())))?;

    let error_handler = |handle: fn(&Lua, &Budget, Value) -> Result<Value>| {
        let budget = Rc::clone(budget);
        lua.create_function(move |lua, error| handle(lua, &budget, error))
    };
    let prelude = lua.load(include_str!("prelude.lua")).set_name(errors::PRELUDE_NAME);
    let (globals, run) = prelude.call((error_handler(errors::caught)?, error_handler(errors::describe)?))?;
    Ok(Environment { globals, run })
}

/// Forgets what the last script has set through library functions.
pub(crate) fn reset(lua: &Lua) {
    lua.remove_app_data::<json::Settings>();
    lua.remove_app_data::<random::Generator>();
    lua.remove_app_data::<Protocol>();
}
