//! Shows the log of deltas to people: what was done, when, and by which session.

use std::sync::Arc;

use quorate_machine::access::AccessCommand;
use quorate_machine::delta::{ACCESS_SERVICE, Delta, EntryReader, SESSION_SERVICE, SYSTEM_SERVICE};
use quorate_machine::envelope::{Envelope, Part};
use quorate_machine::{Registry, SessionCommand, SystemCommand};
use quorate_service::Millis;
use quorate_service::codec;
use quorate_storage::raft_types::Payload;
use quorate_storage::state_machine::State;
use serde_json::json;
use tokio::sync::Mutex;

use crate::error::{Code, NodeError};

/// Approximate maximum size of the commands on a page, in bytes. As JSON they take several times as
/// much memory.
const MAX_PAGE_BYTES: usize = 1 << 20;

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
    pub command: serde_json::Value,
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
        let page = page.await.unwrap_or_else(|e| Err(e.to_string()));
        page.map_err(|e| NodeError::not_applied(Code::Failed, e))
    }
}

fn page(
    state: &State,
    from: u64,
    limit: usize,
    shows: impl Fn(&Delta<'_>) -> bool,
) -> Result<LogPage, String> {
    let text = |e: std::io::Error| e.to_string();
    let location = state.locate(from).map_err(text)?;
    let (mut index, mut revision, end, oldest) =
        (location.index, location.before, location.end, location.oldest);
    let from = from.max(oldest);
    let (mut deltas, mut bytes) = (Vec::new(), 0);
    'page: while index < end && deltas.len() < limit {
        let entries = state.log().read(index, end).map_err(text)?;
        if entries.first().is_none_or(|entry| entry.log_id.index != index) {
            // The entry has just been purged.
            break;
        }
        for entry in entries {
            index = entry.log_id.index + 1;
            let Payload::Normal(payload) = &entry.payload else {
                continue;
            };
            for delta in EntryReader::new(&payload.0).map_err(|e| e.to_string())? {
                let delta = delta.map_err(|e| e.to_string())?;
                revision += 1;
                if revision < from {
                    continue;
                }
                bytes += delta.body.len();
                if deltas.len() == limit || (bytes > MAX_PAGE_BYTES && !deltas.is_empty()) {
                    break 'page;
                }
                deltas.push(match shows(&delta) {
                    true => show(state, revision, &delta)?,
                    false => LoggedDelta { revision, hidden: true, ..LoggedDelta::default() },
                });
            }
        }
    }
    let next = deltas.last().map_or(from, |delta| delta.revision + 1);
    Ok(LogPage { deltas, oldest, next })
}

fn show(state: &State, revision: u64, delta: &Delta<'_>) -> Result<LoggedDelta, String> {
    let name = match delta.author.principal {
        0 => None,
        id => state
            .read(|machine| machine.principal_name(id))
            .map_err(|e| e.to_string())?
            .map_err(|e| e.to_string())?,
    };
    Ok(LoggedDelta::new(state.registry(), revision, delta, name))
}

impl LoggedDelta {
    /// Describes a delta. `name` is that of its principal, if it is still known.
    pub fn new(registry: &Registry, revision: u64, delta: &Delta<'_>, name: Option<String>) -> Self {
        let (service, command, fences) = match Envelope::open(delta.service, delta.body) {
            Some(Envelope::Atomic { parts, fences } | Envelope::Idempotent { parts, fences, .. }) => {
                let items = parts.into_iter().map(|part| json!({ (part.service): decode(registry, part) }));
                (delta.service, Some(json!({ "atomic": Vec::from_iter(items) })), fences)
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
            command: command.unwrap_or(serde_json::Value::Null),
            principal: (id != 0).then(|| name.unwrap_or_else(|| format!("#{id}"))),
            hidden: false,
        }
    }
}

fn decode(registry: &Registry, Part { service, body }: Part<'_>) -> Option<serde_json::Value> {
    match service {
        SESSION_SERVICE => codec::decode::<SessionCommand>(body).ok().and_then(to_json),
        SYSTEM_SERVICE => codec::decode::<SystemCommand>(body).ok().and_then(to_json),
        ACCESS_SERVICE => codec::decode::<AccessCommand>(body).ok().map(|command| command.to_json()),
        name => registry.get(name).and_then(|service| service.command_to_json(body).ok()),
    }
}

fn to_json(command: impl serde::Serialize) -> Option<serde_json::Value> {
    serde_json::to_value(command).ok()
}
