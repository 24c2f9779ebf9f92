//! Runs calls under conditions, in `apply` or on a view.

use quorate_redis::{Call, Key, Lookup, MAX_REPLY_BYTES, Reply};
use quorate_service::Refusal;

use super::condition::Condition;

/// Maximum number of calls or effects in a transaction, and of its conditions.
pub const MAX_OPERATIONS: usize = 16_384;

/// Keys that know when they were written.
pub trait Stamped: Lookup<Error = Refusal> {
    /// Returns a revision after which nobody has written the key. A removal may be later.
    ///
    /// # Errors
    /// If the command reads too much.
    fn last_write(&mut self, key: Key<'_>) -> Result<u64, Refusal>;
}

/// Returns the reply to `EXEC`. `execute` runs one call.
pub(super) fn run<K: Stamped>(
    keys: &mut K,
    conditions: &[Condition],
    calls: &[Call],
    execute: impl Fn(&mut K, &Call) -> Result<Reply, Refusal>,
) -> Result<Reply, Refusal> {
    if !may_run(keys, conditions, calls.len())? {
        return Ok(Reply::NullArray);
    }
    let (mut replies, mut bytes) = (Vec::with_capacity(calls.len()), 0);
    for call in calls {
        let reply = execute(keys, call)?;
        bytes += bytes_of(&reply);
        if bytes > MAX_REPLY_BYTES {
            return Err(Refusal::of("too_large.reply").with("max", MAX_REPLY_BYTES).with_status(413));
        }
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

/// Whether all conditions hold. Refuses a transaction with too many of them, or too many operations.
pub(super) fn may_run(
    keys: &mut impl Stamped,
    conditions: &[Condition],
    operations: usize,
) -> Result<bool, Refusal> {
    if conditions.len().max(operations) > MAX_OPERATIONS {
        return Err(Refusal::of("too_large.operations")
            .with("conditions", conditions.len())
            .with("operations", operations)
            .with("max", MAX_OPERATIONS)
            .with_status(413));
    }
    for condition in conditions {
        if !condition.matches(keys.get(condition.key())?.as_ref(), keys.now().uptime) {
            return Ok(false);
        }
        if let Some(since) = condition.unwritten_since()
            && keys.last_write(condition.key())? > since
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The size of the keys and values in the reply to a call.
fn bytes_of(reply: &Reply) -> usize {
    match reply {
        Reply::Bulk(bytes) => bytes.len(),
        Reply::Array(items) => items.iter().map(bytes_of).sum(),
        _ => 0,
    }
}
