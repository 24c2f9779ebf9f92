//! Sends writes and reads through the Rust client, and records them in the history.

use std::cell::RefCell;

use quorate_client::{Client, Error, ReadLevel, Refused, Reply};
use serde_json::Value;
use tokio::sync::watch;

use super::mix::Mix;
use crate::history::{History, Moment, Outcome, Read, Seen, Write};
use crate::journal::{Command, Entry, Id, Journal, Key, Query};
use crate::world::trace;

/// What all clients share.
pub(super) struct Recorder {
    pub(super) mix: Mix,
    pub(super) history: RefCell<History>,
    /// The highest revision of an acknowledged write.
    pub(super) acknowledged: watch::Sender<u64>,
}

impl Recorder {
    /// Draws a new write, and records its first call. The id also identifies that call.
    pub(super) fn begin(&self) -> (Id, Command) {
        let (key, id) = (self.mix.key(), self.history.borrow().writes.len());
        let expect = rand::random_bool(self.mix.conditional).then(|| self.last_acknowledged(key)).flatten();
        (self.call(id, key), Command::Write { key, id, expect, padding: self.mix.padding() })
    }

    /// Records a call of the write `id`, and returns the index of the call.
    pub(super) fn call(&self, id: Id, key: Key) -> usize {
        trace!("write {id} to register {key} begins");
        let (writes, now) = (&mut self.history.borrow_mut().writes, Moment::now());
        writes.push(Write { id, key, called: now, returned: now, outcome: Outcome::Unknown });
        writes.len() - 1
    }

    /// Records the outcome of a call.
    pub(super) fn end(&self, call: usize, outcome: Outcome) {
        let write = &mut self.history.borrow_mut().writes[call];
        (write.returned, write.outcome) = (Moment::now(), outcome);
        trace!("{write}");
        if let Outcome::Applied(reply) = outcome {
            self.acknowledged.send_modify(|highest| *highest = reply.revision.max(*highest));
        }
    }

    /// Sends a new write. Returns its reply, if it was acknowledged.
    pub(super) async fn write(&self, client: &Client) -> Option<Entry> {
        let (id, command) = self.begin();
        self.history.borrow_mut().fences.extend(client.fence().map(|token| (id, token)));
        self.send(client, id, &command).await
    }

    /// Like [`Self::write`], for a write from [`Self::begin`].
    pub(super) async fn send(&self, client: &Client, id: Id, command: &Command) -> Option<Entry> {
        let reply = client.service::<Journal>().call(command).await.map(|reply: Reply<Entry>| reply.data);
        self.end(id, reply.as_ref().map_or_else(failed, |reply| Outcome::Applied(*reply)));
        reply.ok()
    }

    /// Sends `count` new writes in one request. Returns the reply to the last one that was applied.
    pub(super) async fn batch(&self, client: &Client, count: usize) -> Option<Entry> {
        let (ids, commands): (Vec<_>, Vec<_>) = (0..count).map(|_| self.begin()).unzip();
        let outcomes = match client.service::<Journal>().batch(&commands).await {
            Ok(Reply { data: results, .. }) => {
                let outcome = |result| match result {
                    Ok(reply) => {
                        Outcome::Applied(serde_json::from_value(reply).expect("a reply is an entry"))
                    }
                    Err::<_, Box<Refused>>(refusal) => failed(&Error::Refused(refusal)),
                };
                results.into_iter().map(outcome).collect()
            }
            Err(error) => vec![failed(&error); count],
        };
        assert_eq!(outcomes.len(), count, "a batch has a result for each command");
        ids.into_iter().zip(&outcomes).for_each(|(id, outcome)| self.end(id, *outcome));
        outcomes.into_iter().rev().find_map(Outcome::reply)
    }

    pub(super) async fn read(&self, client: &Client, key: Key, level: ReadLevel) {
        let called = Moment::now();
        match client.service::<Journal>().ask::<Seen>(&Query::Get { key }, level).await {
            Ok(Reply { data: seen, server, .. }) => {
                let read = Read { key, level, called, returned: Moment::now(), seen };
                trace!("{read} from {server}");
                self.history.borrow_mut().reads.push(read);
            }
            Err(error) => trace!("a read fails: {error}"),
        }
    }

    fn last_acknowledged(&self, key: Key) -> Option<Id> {
        self.history.borrow().acknowledged().rfind(|(write, _)| write.key == key).map(|(write, _)| write.id)
    }
}

/// What an error of the Rust client says about a write.
pub(super) fn failed(error: &Error) -> Outcome {
    trace!("a write fails: {error}");
    match error {
        _ if error.is_fenced() => Outcome::NotApplied,
        Error::Refused(refusal) if refusal.is_by_service() => refused(refusal.current.as_ref()),
        Error::Refused(_) | Error::NotApplied(_) => Outcome::NotApplied,
        Error::Unknown(_) => Outcome::Unknown,
    }
}

/// The outcome of a write that the service refused with this `current` value.
pub(super) fn refused(current: Option<&Value>) -> Outcome {
    Outcome::Refused(current.and_then(Value::as_u64).map(|id| id as Id))
}
