//! Shows hooks each key of either kind as both a `counter` and a `register`, so that a hook which guards one kind
//! misses no write to it.

use quorate_service::{Refusal, codec};
use quorate_services::redis::whole_number;
use quorate_services::{keys, kv};
use serde_json::Value;

/// Returns a command of the service `kv` as JSON: a transaction of the service `keys` with the same writes.
///
/// # Errors
/// If the command does not name its keys, because it would then slip past a hook that guards one.
pub(super) fn of_kv(body: &[u8]) -> Result<Option<Value>, Refusal> {
    let Ok(command) = codec::decode::<kv::Command>(body) else { return Ok(None) };
    let text =
        "this server's hooks must see the name of each key: nothing was done. List the keys, and delete each";
    let transaction = command.transaction().ok_or_else(|| Refusal::new("needs_names", text))?;
    Ok(serde_json::to_value(keys::Command::Transaction(transaction)).ok())
}

/// Repeats each field `key` in the fields of a command as `counter` and as `register`.
pub(super) fn name_both_kinds(fields: &mut Value) {
    match fields {
        Value::Array(items) => items.iter_mut().for_each(name_both_kinds),
        Value::Object(object) => match object.get("key").cloned() {
            Some(name) => {
                object.extend(["counter", "register"].map(|kind| (kind.to_owned(), name.clone())));
                // A hook that bounds a counter reads a number.
                if let Some(number) = object.get("value").and_then(Value::as_str).and_then(whole_number) {
                    object.insert("value".to_owned(), number.into());
                }
            }
            None => object.values_mut().for_each(name_both_kinds),
        },
        _ => {}
    }
}

/// Adds `succeeded` to the reply of the service `kv`, as the transaction of [`of_kv`] with these `fields` would have it.
pub(super) fn add_branch(fields: &Value, reply: &mut Value) {
    let deletes_in_else = fields["then"].as_array().is_some_and(Vec::is_empty);
    let has_deleted = deletes_in_else && reply["changed"] == true;
    if let Value::Object(reply) = reply {
        reply.insert("succeeded".to_owned(), (!has_deleted).into());
    }
}
