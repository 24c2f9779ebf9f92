//! Deletes the keys with a prefix, in steps that do not stall `apply`.

use quorate_service::{Context, Refusal, Tables};

use super::command::{DeletePrefix, Reply};
use crate::keys::{Entry, Key};
use crate::{names, strings};

/// Maximum number of keys in one step. Large values make a step shorter.
const STEP_KEYS: usize = 2_000;
/// What the removal of a key costs its log entry besides its bytes.
const KEY_BYTES: usize = 512;

pub(super) fn delete(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    DeletePrefix { prefix, after }: DeletePrefix,
) -> Result<Reply, Refusal> {
    names::check(&prefix)?;
    if context.is_atomic() {
        return Err(Refusal::of("not_atomic").with_status(400));
    }
    let page =
        strings::list_named(tables, prefix.as_bytes(), after.as_ref().map(String::as_bytes), STEP_KEYS);
    let deleted = page.rows.len();
    context.spend(page.bytes + deleted * KEY_BYTES);
    for (name, ()) in page.rows {
        let key = Key::any(String::from_utf8_lossy(&name));
        Entry::read(tables, &key).write(tables, context, None, None);
    }
    let next = page.next.map(|name| String::from_utf8_lossy(&name).into_owned());
    Ok(Reply::Deleted { deleted: deleted as u64, next })
}

pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    (key == "not_atomic").then_some(
        "delete_prefix takes several steps, so it cannot be in an atomic batch or have an idempotency key: nothing \
         was changed. Send it alone, or delete each key",
    )
}
