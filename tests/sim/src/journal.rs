//! The service that the simulated clients use: registers that keep a journal of their changes.
//!
//! Each write has an id of its own, and adds a row to the journal. So the final state tells which
//! writes were applied, how often, and at which revision. The checkers compare all replies, answers
//! and events with it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::time::Duration;

use quorate_service::{Context, Millis, QueryContext, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Serialize};

use crate::world;

/// The name of a register, and the topic of its events.
pub(crate) type Key = u32;
/// The id of a write, and the value that it gives to its register.
pub(crate) type Id = usize;

/// For each register, the id and the padding of its last write.
const REGISTERS: Table<Key, (Id, String)> = Table::new("registers");
/// All changes, by revision.
const CHANGES: Table<u64, Change> = Table::new("changes");

thread_local! {
    /// The true time at which the first server applied the end of each session.
    pub(crate) static SESSION_ENDS: RefCell<BTreeMap<u64, Duration>> = RefCell::default();
    /// The uptime at which each write was applied.
    pub(crate) static UPTIMES: RefCell<BTreeMap<Id, Millis>> = RefCell::default();
}

/// The service `journal`.
pub(crate) struct Journal;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    /// Sets a register to `id`. With `expect`, it is refused unless the register has that value.
    /// `padding` gives the log entry and the row their size.
    Write { key: Key, id: Id, expect: Option<Id>, padding: String },
}

/// What a write did. This is its reply, its event, and its row in the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) key: Key,
    pub(crate) id: Id,
    pub(crate) previous: Option<Id>,
}

/// A change with its revision, as a server sends a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) revision: u64,
    #[serde(flatten)]
    pub(crate) change: Change,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Query {
    /// Returns the value of a register.
    Get { key: Key },
    /// Returns the whole journal.
    Entries {},
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Answer {
    Get { value: Option<Id> },
    Entries(Vec<Entry>),
}

impl Service for Journal {
    const NAME: &'static str = "journal";
    // So most seeds propose as the stock program does.
    const DRY_RUN: bool = false;
    type Command = Command;
    type Reply = Change;
    type Query = Query;
    type Answer = Answer;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        Command::Write { key, id, expect, padding }: Command,
    ) -> Result<Change, Refusal> {
        let previous = tables.get(&REGISTERS, &key).map(|(id, _)| id);
        if expect.is_some() && expect != previous {
            return Err(
                Refusal::new("compare_failed", "the register has another value").with_current(previous)
            );
        }
        let change = Change { key, id, previous };
        tables.put(&REGISTERS, &key, &(id, padding));
        tables.put(&CHANGES, &context.revision(), &change);
        context.emit(key.to_string(), &change);
        if !world::is_zombie() {
            UPTIMES.with_borrow_mut(|uptimes| uptimes.insert(id, context.uptime()));
        }
        Ok(change)
    }

    fn session_ended(&self, _: &mut Tables<'_>, context: &mut Context<'_>) {
        if !world::is_zombie() {
            SESSION_ENDS.with_borrow_mut(|ends| _ = ends.entry(context.session()).or_insert(world::now()));
        }
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        match query {
            Query::Get { key } => Ok(Answer::Get { value: view.get(&REGISTERS, &key).map(|(id, _)| id) }),
            Query::Entries {} => {
                let mut entries = Vec::new();
                view.range(&CHANGES, (Bound::Unbounded, Bound::Unbounded), |revision, change| {
                    entries.push(Entry { revision, change });
                    ControlFlow::Continue(())
                });
                Ok(Answer::Entries(entries))
            }
        }
    }
}
