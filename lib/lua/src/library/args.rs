//! Defines library functions, and checks their arguments with the rules and words of Lua's own.

use std::rc::Rc;

use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use crate::budget::Budget;
use crate::errors;

/// A table of functions, while it is filled.
pub(super) struct Library<'a> {
    pub(super) lua: &'a Lua,
    pub(super) budget: &'a Rc<Budget>,
    pub(super) table: Table,
}

impl Library<'_> {
    pub(super) fn function<R: IntoLuaMulti + 'static>(
        &self,
        name: &'static str,
        function: fn(&Args) -> Result<R>,
    ) -> Result<()> {
        let budget = Rc::clone(self.budget);
        let function = self.lua.create_function(move |lua, values| {
            function(&Args { lua, budget: &budget, name, values })
                .map_err(|error| errors::located(lua, error))
        })?;
        self.table.raw_set(name, function)
    }
}

/// The arguments of one call. Positions count from 1, as in Lua's messages.
pub(super) struct Args<'a> {
    pub(super) lua: &'a Lua,
    pub(super) budget: &'a Budget,
    pub(super) values: MultiValue,
    name: &'static str,
}

impl Args<'_> {
    /// Returns `None` for an argument that is missing or `nil`.
    pub(super) fn get(&self, position: usize) -> Option<&Value> {
        self.values.get(position - 1).filter(|value| !value.is_nil())
    }

    pub(super) fn is_true(&self, position: usize) -> bool {
        !matches!(self.get(position), None | Some(Value::Boolean(false)))
    }

    pub(super) fn string(&self, position: usize) -> Result<LuaString> {
        let value = self.get(position).cloned().unwrap_or(Value::Nil);
        self.lua.coerce_string(value)?.ok_or_else(|| self.expected(position, "string"))
    }

    pub(super) fn number(&self, position: usize) -> Result<f64> {
        let value = self.get(position).cloned().unwrap_or(Value::Nil);
        if value.is_string() {
            // Parsing takes as long as the string is.
            self.budget.check()?;
        }
        self.lua.coerce_number(value)?.ok_or_else(|| self.expected(position, "number"))
    }

    /// Drops the fraction of a number.
    pub(super) fn integer(&self, position: usize) -> Result<i64> {
        Ok(self.number(position)? as i64)
    }

    pub(super) fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        self.get(position).map_or(Ok(default), |_| self.integer(position))
    }

    pub(super) fn table(&self, position: usize) -> Result<&Table> {
        self.get(position).and_then(Value::as_table).ok_or_else(|| self.expected(position, "table"))
    }

    pub(super) fn bad(&self, position: usize, why: &str) -> Error {
        Error::runtime(format!("bad argument #{position} to '{}' ({why})", self.name))
    }

    fn expected(&self, position: usize, expected: &str) -> Error {
        let found = self.values.get(position - 1).map_or("no value", type_name);
        self.bad(position, &format!("{expected} expected, got {found}"))
    }
}

/// What Lua's `type` returns.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}
