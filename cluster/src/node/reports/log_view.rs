//! Shows the log of deltas to people: what was done, when, and by which session.

use std::io;
use std::sync::Arc;

use quorate_machine::access::AccessCommand;
use quorate_machine::delta::{ACCESS_SERVICE, Delta, EntryReader, SESSION_SERVICE, SYSTEM_SERVICE};
use quorate_machine::envelope::{Envelope, Part};
use quorate_machine::{Registry, SessionCommand, SystemCommand};
use quorate_service::Millis;
use quorate_service::codec;
use quorate_storage::raft_types::Payload;
use quorate_storage::state_machine::State;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::error::{Attempt, Code, NodeError};

/// Approximate maximum size of the commands on a page, in bytes. As JSON they take several times as
/// much memory.
const MAX_PAGE_BYTES: usize = 1 << 20;
/// A page has about one JSON value for this many bytes of the server's memory. A value can take one byte in
/// the log, and hundreds here.
const MEMORY_PER_VALUE: u64 = 8 << 10;

/// One delta of the log. Of a hidden one, only the revision and the time are set.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LoggedDelta {
    /// Its revision.
    pub revision: u64,
    /// The logged time, milliseconds since the Unix epoch.
    pub time: Millis,
    /// The client's session; 0 if there was none.
    pub session: u64,
    /// The number of the request in its session; 0 if there was no session.
    pub sequence: u64,
    /// The fencing tokens that the command carried.
    pub fences: Vec<u64>,
    /// The service that the command belongs to.
    pub service: String,
    /// The command as JSON, for example `{"add":{…}}`; null if this build cannot decode it.
    pub command: Value,
    /// The name of the principal that sent the command, or its id as `#7` if the name is no longer
    /// known.
    pub principal: Option<String>,
    /// Whether the reader of the log may not see the command.
    pub hidden: bool,
}

/// A page of the log.
#[derive(Debug, Clone, PartialEq)]
pub struct LogPage {
    /// The deltas in order of revision.
    pub deltas: Vec<LoggedDelta>,
    /// The oldest revision that is still kept.
    pub oldest: u64,
    /// The revision where the next page starts.
    pub next: u64,
}

/// The part that reads the log for people.
pub(crate) struct LogView {
    state: State,
    /// Held while a page is read.
    turn: Arc<Mutex<()>>,
}

impl LogView {
    pub(crate) fn new(state: State) -> Self {
        Self { state, turn: Arc::default() }
    }

    /// Returns the applied deltas from revision `from` on, at most `limit`. Those that `shows` rejects
    /// are hidden.
    pub(crate) async fn page(
        &self,
        from: u64,
        limit: usize,
        shows: impl Fn(&Delta<'_>) -> bool + Send + 'static,
    ) -> Result<LogPage, NodeError> {
        // Only one page is read at a time, even if the caller has gone: each takes some MiB of
        // memory and a thread.
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let state = self.state.clone();
        // Use another thread, because this reads the disk, and after a restart possibly the whole
        // log.
        let page = self.state.blocking().run(move || {
            let _turn = turn;
            page(&state, from, limit, shows)
        });
        // The error of an unusable state can quote the data of other tokens.
        page.await.flatten().map_err(|error| match self.state.read(|_| ()) {
            Ok(()) => NodeError::not_applied(Code::Failed, error.to_string()),
            Err(unusable) => NodeError::failed(Attempt::NotApplied, unusable),
        })
    }
}

fn page(state: &State, from: u64, limit: usize, shows: impl Fn(&Delta<'_>) -> bool) -> io::Result<LogPage> {
    let location = state.locate(from)?;
    let mut index = location.index;
    let mut revision = location.before;
    let end = location.end;
    let oldest = location.oldest;
    let from = from.max(oldest);
    let mut deltas = Vec::new();
    let mut bytes = 0;
    let max_values = state.memory().limit().map_or(u64::MAX, |bytes| bytes / MEMORY_PER_VALUE);
    let mut values = 0;
    'page: while index < end && deltas.len() < limit {
        let entries = state.log().read(index, end)?;
        if entries.first().is_none_or(|entry| entry.log_id.index != index) {
            // The entry has just been purged.
            break;
        }
        for entry in entries {
            index = entry.log_id.index + 1;
            let Payload::Normal(payload) = &entry.payload else {
                continue;
            };
            for delta in EntryReader::new(&payload.0).map_err(io::Error::other)? {
                let delta = delta.map_err(io::Error::other)?;
                revision += 1;
                if revision < from {
                    continue;
                }
                bytes += delta.body.len();
                let is_full = bytes > MAX_PAGE_BYTES || values > max_values;
                if deltas.len() == limit || (is_full && !deltas.is_empty()) {
                    break 'page;
                }
                let shown = if shows(&delta) {
                    show(state, revision, &delta, max_values)?
                } else {
                    LoggedDelta { revision, hidden: true, ..LoggedDelta::default() }
                };
                values += count_values(&shown.command);
                deltas.push(shown);
            }
        }
    }
    let next = deltas.last().map_or(from, |delta| delta.revision + 1);
    Ok(LogPage { deltas, oldest, next })
}

fn show(state: &State, revision: u64, delta: &Delta<'_>, max_values: u64) -> io::Result<LoggedDelta> {
    let name = match delta.author.principal {
        0 => None,
        id => state.read(|machine| machine.principal_name(id))?.map_err(io::Error::other)?,
    };
    Ok(LoggedDelta::within(state.registry(), revision, delta, name, max_values))
}

impl LoggedDelta {
    /// Describes a delta. `name` is that of its principal, if it is still known.
    pub fn new(registry: &Registry, revision: u64, delta: &Delta<'_>, name: Option<String>) -> Self {
        Self::within(registry, revision, delta, name, u64::MAX)
    }

    /// Like [`Self::new`], with the limit of [`decode_batch`].
    fn within(
        registry: &Registry,
        revision: u64,
        delta: &Delta<'_>,
        name: Option<String>,
        max_values: u64,
    ) -> Self {
        let (service, command, fences) = match Envelope::open(delta.service, delta.body) {
            Some(Envelope::Atomic { parts, fences } | Envelope::Idempotent { parts, fences, .. }) => {
                (delta.service, Some(decode_batch(registry, &parts, max_values)), fences)
            }
            Some(Envelope::Fenced { part, fences }) => (part.service, decode(registry, part), fences),
            None => {
                let command = decode(registry, Part { service: delta.service, body: delta.body });
                (delta.service, command, Vec::from_iter(delta.fence))
            }
        };
        let id = delta.author.principal;
        Self {
            revision,
            time: delta.time,
            session: delta.session,
            sequence: delta.sequence,
            fences,
            service: service.to_owned(),
            command: command.unwrap_or(Value::Null),
            principal: (id != 0).then(|| name.unwrap_or_else(|| format!("#{id}"))),
            hidden: false,
        }
    }
}

/// Describes an atomic batch. Once it has more than `max_values` JSON values, its further commands are null.
fn decode_batch(registry: &Registry, parts: &[Part<'_>], max_values: u64) -> Value {
    let mut items = Vec::new();
    let mut values = 0;
    for &part in parts {
        let command =
            if values > max_values { Value::Null } else { decode(registry, part).unwrap_or_default() };
        values += count_values(&command);
        items.push(object(part.service, command));
    }
    object("atomic", Value::Array(items))
}

/// Unlike `json!`, this does not copy the value.
fn object(name: &str, value: Value) -> Value {
    Value::Object(serde_json::Map::from_iter([(name.to_owned(), value)]))
}

fn count_values(json: &Value) -> u64 {
    let nested: u64 = match json {
        Value::Array(items) => items.iter().map(count_values).sum(),
        Value::Object(fields) => fields.values().map(count_values).sum(),
        _ => 0,
    };
    1 + nested
}

fn decode(registry: &Registry, Part { service, body }: Part<'_>) -> Option<Value> {
    match service {
        SESSION_SERVICE => codec::decode::<SessionCommand>(body).ok().and_then(to_json),
        SYSTEM_SERVICE => codec::decode::<SystemCommand>(body).ok().and_then(to_json),
        ACCESS_SERVICE => codec::decode::<AccessCommand>(body).ok().map(|command| command.to_json()),
        name => registry.get(name).and_then(|service| service.command_to_json(body).ok()),
    }
}

fn to_json(command: impl serde::Serialize) -> Option<Value> {
    serde_json::to_value(command).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_large_batch_shows_only_the_services_of_its_last_commands() {
        let body = codec::encode(&SystemCommand::Tick);
        let parts = [Part { service: SYSTEM_SERVICE, body: &body }; 3];
        let tick = json!({ "system": SystemCommand::Tick });
        let shown = |max_values| decode_batch(&Registry::new(), &parts, max_values);
        assert_eq!(shown(u64::MAX), json!({ "atomic": [tick, tick, tick] }));
        assert_eq!(shown(1), json!({ "atomic": [tick, tick, { "system": null }] }));
    }
}
