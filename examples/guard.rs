//! A server with hooks. They reject changes to counters whose names begin with `locked`, and print
//! each other command and its result to stderr.
//!
//! The program has the command line of `quorate`. Run a cluster with it:
//!
//! ```text
//! cargo run --example guard -- dev up
//! ```

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;

use quorate_server::{Call, Hooks};
use quorate_service::Refusal;
use serde_json::Value;

#[derive(Debug)]
struct Guard;

impl Hooks for Guard {
    fn before_call(&self, call: &Call) -> Result<(), Refusal> {
        let locked = match call.service.as_str() {
            "counter" => locked(&call.fields["name"]),
            "quorate-keys" => find_locked(&call.fields),
            "redis" if call.fields["flushes"] == true => {
                return Err(Refusal::new("locked", "a flush could remove locked counters").with_status(403));
            }
            // Any key of a Redis client can be a counter.
            "redis" => locked(&call.fields["key"])
                .or_else(|| call.fields["keys"].as_array()?.iter().find_map(locked)),
            _ => None,
        };
        locked
            .map_or(Ok(()), |name| Err(Refusal::new("locked", format!("{name} is locked")).with_status(403)))
    }

    fn after_reply(&self, call: &Call, reply: &Result<Value, Refusal>) {
        let result = match reply {
            Ok(reply) => reply.to_string(),
            Err(refusal) => refusal.code.clone(),
        };
        // `eprintln!` would panic if stderr is closed.
        let _ = writeln!(std::io::stderr(), "{} {}: {result}", call.service, call.command);
    }
}

fn locked(name: &Value) -> Option<&str> {
    name.as_str().filter(|name| name.starts_with("locked"))
}

/// A transaction names its counters at any depth.
fn find_locked(fields: &Value) -> Option<&str> {
    match fields {
        Value::Object(all) => locked(&fields["counter"]).or_else(|| all.values().find_map(find_locked)),
        Value::Array(all) => all.iter().find_map(find_locked),
        _ => None,
    }
}

fn main() -> ExitCode {
    quorate::cli::run_with_hooks(std::env::args_os(), quorate::services::registry(), Arc::new(Guard))
}
