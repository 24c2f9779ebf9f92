//! Shows hooks each key of either kind as both a `counter` and a `register`, so that a hook which guards one kind
//! misses no write to it.

use quorate_service::codec;
use quorate_services::{keys, kv};
use serde_json::Value;

/// Returns a command of the service `kv` as JSON: a transaction of the service `keys` with the same writes.
pub(super) fn of_kv(body: &[u8]) -> Option<Value> {
    let command: kv::Command = codec::decode(body).ok()?;
    serde_json::to_value(keys::Command::Transaction(command.transaction())).ok()
}

/// Repeats each field `key` in the fields of a command as `counter` and as `register`.
pub(super) fn name_both_kinds(fields: &mut Value) {
    match fields {
        Value::Array(items) => items.iter_mut().for_each(name_both_kinds),
        Value::Object(object) => match object.get("key").cloned() {
            Some(name) => object.extend(["counter", "register"].map(|kind| (kind.to_owned(), name.clone()))),
            None => object.values_mut().for_each(name_both_kinds),
        },
        _ => {}
    }
}
