//! Shows the commands of `quorate-keyspace` to hooks as commands of the service `redis`. So a hook sees
//! the same calls and replies before and after cluster version 3 is finalized.

use quorate_redis::{Reply, Target, Word};
use quorate_service::{Refusal, Service as _, codec};
use quorate_services::keyspace::{Applied, Command, Effect};
use quorate_services::redis;
use serde_json::{Value, json};

use super::legacy;

/// The name of a command that the service `redis` does not have.
const WRITE: &str = "write";

/// Returns a command as JSON: `{"NAME": FIELDS}`.
pub(super) fn command(body: &[u8]) -> Option<Value> {
    let command: Command = codec::decode(body).ok()?;
    if let Command::Call(call) = &command
        && let Some(known) = legacy::command(call)
    {
        return serde_json::to_value(known).ok();
    }
    let (keys, flushes) = written(&command);
    let key = keys.first().filter(|first| keys.iter().all(|key| key == *first));
    Some(json!({ WRITE: { "key": key, "keys": keys, "flushes": flushes } }))
}

/// The keys that a command names and may change, and whether it may also remove all keys of a database.
fn written(command: &Command) -> (Vec<Word>, bool) {
    let (mut keys, mut flushes) = (Vec::new(), matches!(command, Command::Flush(_)));
    let mut note = |key: &[u8]| keys.push(Word(key.to_vec().into()));
    let (calls, effects) = match command {
        Command::Call(call) => (std::slice::from_ref(call), &[][..]),
        Command::Multi { calls, .. } | Command::Pipeline { calls } => (&calls[..], &[][..]),
        Command::Script { effects, .. } => (&[][..], &effects[..]),
        Command::Flush(_) => Default::default(),
    };
    for call in calls {
        call.visit_accesses(|access| match access.target {
            _ if !access.writes => {}
            Target::Key(key) => note(key),
            Target::Prefix(_) => flushes = true,
        });
    }
    for effect in effects {
        match effect {
            Effect::Put { key, .. } | Effect::Remove { key, .. } => note(key),
            Effect::Flush(_) => flushes = true,
        }
    }
    (keys, flushes)
}

/// Converts the reply to the command with this name and these fields.
pub(super) fn reply(name: &str, fields: &Value, reply: &[u8]) -> Option<Result<Value, Refusal>> {
    let reply = match codec::decode(reply).ok()? {
        Applied::Reply(Reply::Error(text)) => return Some(Err(refusal(&text))),
        Applied::Reply(reply) if name != WRITE => reply,
        _ => return Some(Ok(json!({}))),
    };
    Some(Ok(match reply {
        Reply::Integer(value) => json!({ "value": value }),
        Reply::Bulk(previous) => json!({ "previous": Word(previous) }),
        _ if fields["get"] == true => json!({ "previous": null }),
        _ => json!({}),
    }))
}

/// An error of Redis, with the code that the service `redis` has for it.
fn refusal(error: &str) -> Refusal {
    let text = error.strip_prefix("ERR ").unwrap_or(error);
    let code =
        ["not_a_number", "overflow"].into_iter().find(|code| redis::Redis.refusal_text(code) == Some(text));
    Refusal::new(code.unwrap_or("refused"), text)
}
