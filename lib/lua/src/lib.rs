//! Runs the Lua scripts of Redis clients in a sandbox.
//!
//! A [`Script`] sees Lua 5.1 with the libraries of Redis, and gets the same replies and error texts
//! as there. It reaches data only through the function that the caller of [`Sandbox::run`] passes.
//! It cannot load code, leaves nothing behind for the next script, and ends with an error at any of
//! its [`Limits`].
//!
//! ```
//! use quorate_lua::{Limits, Sandbox, Script};
//! use quorate_redis::Reply;
//!
//! let script = Script::new("return redis.call('INCR', KEYS[1]) * 2".into()).expect("a script");
//! let mut sandbox = Sandbox::new(Limits::default());
//! let reply = sandbox.run(&script, &["hits".into()], &[], &mut |_words| Ok(Reply::Integer(21)));
//! assert_eq!(reply, Ok(Reply::Integer(42)));
//! ```
//!
//! This crate is internal to Quorate, and its API can change in any release.

#![forbid(unsafe_code)]

mod budget;
mod convert;
mod errors;
mod library;
mod number;
mod sandbox;
mod script;
#[cfg(test)]
mod tests;

pub use budget::{Aborted, Limits};
pub use library::Commands;
pub use sandbox::{STACK_BYTES, SYNTAX_ERROR, Sandbox};
pub use script::{MAX_SOURCE_BYTES, Script};
