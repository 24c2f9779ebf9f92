//! Makes errors look as they do in Redis, to the script that catches them and to the client.
//!
//! mlua raises the error of a Rust function as an opaque value. A script never sees that: the
//! prelude passes every caught error through [`caught`].

use mlua::{Error, IntoLua, Lua, Result, Value};

use crate::budget::Budget;

/// The names of the two chunks. Lua's messages show them without the first character.
pub(crate) const SCRIPT_NAME: &str = "@user_script";
pub(crate) const PRELUDE_NAME: &str = "=prelude";
/// No more frames of the prelude and of library functions separate an error from the script.
const MAX_OWN_FRAMES: usize = 8;

/// An error reply that is raised, such as that of a command. A script sees `{err = text}`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Raised(String);

pub(crate) fn raise(reply: impl Into<String>) -> Error {
    Error::external(Raised(reply.into()))
}

/// Puts the caller's place before the message of a library function, as Lua's own functions do.
pub(crate) fn located(lua: &Lua, error: Error) -> Error {
    let Error::RuntimeError(message) = &error else { return error };
    let place = lua
        .inspect_stack(1, |caller| Some((caller.source().short_src?.into_owned(), caller.current_line()?)));
    place.flatten().map(|(chunk, line)| Error::runtime(format!("{chunk}:{line}: {message}"))).unwrap_or(error)
}

/// The line that the script is at. It is unknown after a tail call of a function of the prelude.
fn script_line(lua: &Lua) -> Option<usize> {
    (1..=MAX_OWN_FRAMES).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(SCRIPT_NAME))
        })?
    })
}

/// Returns the value that a script sees of an error. A lack of memory aborts the script instead.
pub(crate) fn caught(lua: &Lua, budget: &Budget, error: Value) -> Result<Value> {
    let message = match &error {
        Value::String(message) => message.as_bytes().to_vec(),
        Value::Error(error) => {
            let mut error = &**error;
            while let Error::CallbackError { cause, traceback } = error {
                // The collector does not know this memory, and may free it late.
                budget.reserve(traceback.len())?;
                error = cause;
            }
            match (error, error.downcast_ref()) {
                (_, Some(Raised(reply))) => {
                    return lua.create_table_from([("err", reply.as_str())])?.into_lua(lua);
                }
                (Error::RuntimeError(message) | Error::MemoryError(message), _) => {
                    message.clone().into_bytes()
                }
                (other, _) => other.to_string().into_bytes(),
            }
        }
        _ => return Ok(error),
    };
    if message.ends_with(b"not enough memory") {
        return Err(budget.out_of_memory());
    }
    lua.create_string(relocated(lua, message)).map(Value::String)
}

/// Replaces a place in the prelude, at the start of a message, by the place in the script.
fn relocated(lua: &Lua, message: Vec<u8>) -> Vec<u8> {
    let after_name =
        message.strip_prefix(&PRELUDE_NAME.as_bytes()[1..]).and_then(|rest| rest.strip_prefix(b":"));
    let after_line =
        after_name.map(|rest| &rest[rest.iter().take_while(|byte| byte.is_ascii_digit()).count()..]);
    let Some(text) = after_line.and_then(|rest| rest.strip_prefix(b": ")) else { return message };
    let place = script_line(lua).map(|line| format!("{}:{line}: ", &SCRIPT_NAME[1..]));
    [place.unwrap_or_default().as_bytes(), text].concat()
}

/// Runs where an error ends the script. Returns a table with the `text` of the reply, and the `line`.
pub(crate) fn describe(lua: &Lua, budget: &Budget, error: Value) -> Result<Value> {
    let text = match caught(lua, budget, error)? {
        Value::Table(reply) => match lua.coerce_string(reply.raw_get("err")?)? {
            Some(text) => text.to_string_lossy(),
            None => "ERR unknown error".to_owned(),
        },
        other => match lua.coerce_string(other.clone())? {
            Some(text) => format!("ERR {}", text.to_string_lossy()),
            None => format!("ERR {}", other.to_string()?),
        },
    };
    let description = lua.create_table_from([("text", text)])?;
    description.raw_set("line", script_line(lua))?;
    Ok(Value::Table(description))
}

/// Returns the text of the error reply for a script that has failed. `failure` comes from
/// [`describe`], or from Lua itself if that could not run.
pub(crate) fn reply_text(lua: &Lua, budget: &Budget, failure: Value, sha: &str) -> Result<String> {
    let Value::Table(description) = failure else {
        return Ok(format!(
            "ERR Error running script f_{sha}, {}",
            caught(lua, budget, failure)?.to_string()?
        ));
    };
    let text: String = description.raw_get("text")?;
    if text.len() > budget.limits.reply_bytes {
        return Err(budget.reply_too_large());
    }
    Ok(match description.raw_get::<Option<usize>>("line")? {
        Some(line) => format!("{text} script: {sha}, on {SCRIPT_NAME}:{line}."),
        None => format!("{text} script: {sha}."),
    })
}
