//! Applies the commands. One that is refused has changed nothing.

use quorate_service::{Context, Refusal, Tables};
use serde::Serialize;

use super::command::{Delete, Reply, Set};
use crate::keys::{Entry, Key, Value, check, run};
use crate::names;
use crate::register::MAX_REPEATED_BYTES;

/// The key that a condition has found.
#[derive(Serialize)]
struct Current {
    /// Null if the key is absent. Left out if it is long, because sessions store refusals.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<Value>>,
    /// The size of a value that is left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    length: Option<usize>,
    mod_revision: u64,
}

pub(super) fn set(tables: &mut Tables<'_>, context: &mut Context<'_>, set: Set) -> Result<Reply, Refusal> {
    let expiry = set.wanted_expiry();
    let if_revision = if set.if_absent { Some(0) } else { set.if_revision };
    let key = Key::any(set.key);
    names::check(&key.name)?;
    check::new_value(&key, &set.value, expiry)?;
    let entry = Entry::read(tables, &key);
    require(&entry, set.if_value.as_ref(), if_revision)?;
    let end = if set.keep_ttl { entry.end } else { run::new_end(tables, context, expiry)? };
    let outcome = run::set(tables, context, entry, &set.value, end);
    Ok(Reply::Written { changed: true, mod_revision: outcome.mod_revision })
}

pub(super) fn delete(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    delete: Delete,
) -> Result<Reply, Refusal> {
    names::check(&delete.key)?;
    let key = Key::any(delete.key);
    let entry = Entry::read(tables, &key);
    require(&entry, delete.if_value.as_ref(), delete.if_revision)?;
    let changed = entry.value.is_some();
    Ok(Reply::Written { changed, mod_revision: entry.write(tables, context, None, None).mod_revision })
}

fn require(entry: &Entry<'_>, value: Option<&Value>, revision: Option<u64>) -> Result<(), Refusal> {
    let mod_revision = entry.revision();
    if value.is_none_or(|value| entry.has_value(value)) && revision.is_none_or(|it| it == mod_revision) {
        return Ok(());
    }
    let refusal = match entry.value {
        None => Refusal::of("compare_failed.no_key"),
        Some(_) => Refusal::of("compare_failed.key").with("revision", mod_revision),
    };
    let current = match entry.value.as_ref().and_then(Value::as_bytes).map(<[u8]>::len) {
        Some(length) if length > MAX_REPEATED_BYTES => {
            Current { value: None, length: Some(length), mod_revision }
        }
        _ => Current { value: Some(entry.value.clone().map(Value::into_bytes)), length: None, mod_revision },
    };
    Err(refusal.with("name", &entry.key.name).with_current(current))
}

pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    Some(match key {
        "compare_failed.key" => {
            "the key {name:?} was last written at revision {revision}, and is not as the condition requires, so \
             nothing was changed"
        }
        "compare_failed.no_key" => "the key {name:?} does not exist, so nothing was changed",
        _ => return None,
    })
}
