//! Hints for a user who asks for a counter and means a register, or the reverse.
//!
//! A hint costs one more query, and only if the command has found nothing. If that query fails, there is none.

use std::time::Duration;

use quorate_client::{Client, ListQuery, ReadLevel};
use quorate_services::keys::{Key, Kind};

/// Time limit for the query.
const LIMIT: Duration = Duration::from_secs(1);

/// Returns a hint if the key `other` exists, after a delete has found nothing.
pub(super) async fn after_delete(client: &Client, other: &Key, level: ReadLevel) -> Option<String> {
    let exists = client.with_timeout(LIMIT).ttl(other, level).await.ok()?.exists;
    let kind = other.kind.service();
    exists.then(|| {
        format!("hint: {:?} is a {kind}; `quorate kv del` covers counters and registers", other.name)
    })
}

/// Returns a hint if `query` finds keys of the kind `other`.
pub(super) async fn of_list(
    client: &Client,
    other: Kind,
    query: ListQuery,
    level: ReadLevel,
) -> Option<String> {
    let client = client.with_timeout(LIMIT);
    let query = ListQuery { limit: Some(1), ..query };
    let is_empty = if other == Kind::Counter {
        client.counters(&query, level).await.ok()?.counters.is_empty()
    } else {
        client.registers(&query, level).await.ok()?.registers.is_empty()
    };
    (!is_empty).then(|| {
        format!("hint: there are {}s; `quorate kv list` shows counters and registers", other.service())
    })
}
