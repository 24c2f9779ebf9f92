//! Compiles and runs scripts in a Lua state that serves many of them.
//!
//! A new state costs far more than a typical script. So it is replaced only after a script was
//! aborted, or when it has grown large. That also bounds the compiled scripts that it keeps.

use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, RegistryKey, StdLib, Table, Value, VmState};
use quorate_redis::Reply;

use crate::budget::{Aborted, Budget, Limits};
use crate::library::{self, Commands, Environment};
use crate::script::Script;
use crate::{convert, errors};

/// The stack that a thread needs to run any script, with a wide margin. Lua nests at most 200 calls
/// through C or Rust, and the library functions limit their own recursion.
pub const STACK_BYTES: usize = 16 << 20;
/// How the error reply for a script that does not compile begins.
pub const SYNTAX_ERROR: &str = "ERR Error compiling script (new function)";

/// One instruction can compare or join the longest strings that fit into the memory. So the time is
/// checked after only a few of them, and before every call.
const INSTRUCTIONS_PER_CHECK: u32 = 8;
/// Between scripts, a state may keep this fraction of the memory limit.
const KEPT_FRACTION: usize = 8;
/// What mlua takes for "no limit".
const UNLIMITED: usize = 0;

/// Runs scripts, one at a time, on the thread that created it. That thread needs [`STACK_BYTES`].
pub struct Sandbox {
    limits: Limits,
    state: Option<State>,
}

impl Sandbox {
    /// Creates a sandbox. It starts Lua with the first script.
    pub fn new(limits: Limits) -> Sandbox {
        Sandbox { limits, state: None }
    }

    /// Checks the syntax of a script. The error is the reply to the client.
    pub fn compile(&mut self, script: &Script) -> Result<(), Reply> {
        match self.with_state(|state| state.compiled(script)) {
            Ok(compiled) => compiled.map(drop),
            Err(aborted) => Err(Reply::Error(aborted.to_string())),
        }
    }

    /// Runs a script, and compiles it first if necessary.
    ///
    /// A script that fails by itself returns an error reply. As in Redis, its earlier writes count.
    pub fn run(
        &mut self,
        script: &Script,
        keys: &[Bytes],
        args: &[Bytes],
        commands: &mut Commands,
    ) -> Result<Reply, Aborted> {
        self.with_state(|state| match state.compiled(script)? {
            Ok(function) => state.run(function, script.sha(), keys, args, commands),
            Err(syntax_error) => Ok(syntax_error),
        })
    }

    fn with_state<T>(&mut self, work: impl FnOnce(&mut State) -> mlua::Result<T>) -> Result<T, Aborted> {
        let failed = |error: Error| match error {
            Error::MemoryError(_) => Aborted::Memory(self.limits.memory_bytes),
            other => Aborted::Other(format!("ERR Lua failed, and the script changed nothing: {other}")),
        };
        let mut state = self.state.take().map_or_else(|| State::new(self.limits), Ok).map_err(failed)?;
        state.budget.restart();
        let result = work(&mut state);
        let result = state.budget.aborted().map_or_else(|| result.map_err(failed), Err);
        if result.is_ok() && state.lua.used_memory() <= self.limits.memory_bytes / KEPT_FRACTION {
            self.state = Some(state);
        }
        result
    }
}

struct State {
    lua: Lua,
    budget: Rc<Budget>,
    environment: Environment,
    /// By SHA-1.
    compiled: HashMap<String, RegistryKey>,
}

impl State {
    fn new(limits: Limits) -> mlua::Result<State> {
        let lua = Lua::new_with(StdLib::MATH | StdLib::STRING | StdLib::TABLE, LuaOptions::new())?;
        let budget = Rc::new(Budget::new(limits));
        let environment = library::install(&lua, &budget)?;
        let checked = Rc::clone(&budget);
        let triggers = HookTriggers::ON_CALLS.every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(triggers, move |_, _| checked.check().map(|()| VmState::Continue))?;
        Ok(State { lua, budget, environment, compiled: HashMap::new() })
    }

    /// Returns the function of a script, or the reply for its syntax error.
    fn compiled(&mut self, script: &Script) -> mlua::Result<Result<Function, Reply>> {
        if let Some(key) = self.compiled.get(script.sha()) {
            return self.lua.registry_value(key).map(Ok);
        }
        let chunk = self.lua.load(script.code()).set_name(errors::SCRIPT_NAME).set_mode(ChunkMode::Text);
        // The parser does not protect the chunk's name from the collector (CVE-2025-49844).
        self.lua.gc_stop();
        let parsed = chunk.set_environment(self.environment.globals.clone()).into_function();
        self.lua.gc_restart();
        let function = match parsed {
            Err(Error::SyntaxError { message, .. }) => {
                return Ok(Err(Reply::Error(format!("{SYNTAX_ERROR}: {message}"))));
            }
            other => other?,
        };
        self.compiled.insert(script.sha().to_owned(), self.lua.create_registry_value(&function)?);
        Ok(Ok(function))
    }

    fn run(
        &self,
        script: Function,
        sha: &str,
        keys: &[Bytes],
        args: &[Bytes],
        commands: &mut Commands,
    ) -> mlua::Result<Reply> {
        let (lua, budget) = (&self.lua, &*self.budget);
        library::reset(lua);
        let (keys, args) = (self.strings(keys)?, self.strings(args)?);
        if lua.used_memory() > budget.limits.memory_bytes {
            return Err(budget.out_of_memory());
        }
        let (has_returned, value): (bool, Value) = lua.scope(|scope| {
            let call =
                scope.create_function_mut(|lua, values| library::call(lua, budget, commands, values))?;
            // With a limit, mlua takes a slower path for everything that allocates.
            lua.set_memory_limit(budget.limits.memory_bytes)?;
            let result = self.environment.run.call((script, keys, args, call));
            lua.set_memory_limit(UNLIMITED)?;
            result
        })?;
        if has_returned {
            convert::to_reply(lua, budget, value)
        } else {
            errors::reply_text(lua, budget, value, sha).map(Reply::Error)
        }
    }

    fn strings(&self, strings: &[Bytes]) -> mlua::Result<Table> {
        let table = self.lua.create_table_with_capacity(strings.len(), 0)?;
        for string in strings {
            // Lua hashes only parts of a long string, so many similar ones take quadratic time.
            self.budget.step(1 + string.len())?;
            table.raw_push(self.lua.create_string(string)?)?;
        }
        Ok(table)
    }
}
