//! Counters and registers as one kind of key, as the Redis port shows them.
//!
//! A whole number is stored as a counter, and any other value as a register. If a name has both, the key has the
//! counter's value, and a write or a delete removes the other one.
//!
//! This service has no rows of its own. It needs the permissions of both kinds, and emits their events.
//!
//! ```
//! use quorate_services::kv::{Command, Set};
//!
//! let set = Command::Set(Set::new("config/limit", "100").if_absent());
//! let json = r#"{"set": {"key": "config/limit", "value": "100", "if_absent": true}}"#;
//! assert_eq!(serde_json::from_str::<Command>(json).unwrap(), set);
//! ```

mod command;
mod expired;
mod many;
mod prefix;
mod read;
mod transaction;
mod write;

use quorate_service::{Context, Need, QueryContext, Refusal, Service, Tables, View};
use serde::{Deserialize, Serialize};

pub use self::command::{Command, Delete, DeletePrefix, Name, Reply, Set};
pub use self::expired::expired;
pub use self::many::{GetMany, KeyValues, MAX_KEYS};
pub use self::read::{Changed, Changes, Found, Page, Row, get, list};
use crate::keys::{Key, Keys, Operation, run};
use crate::{Listing, names};

/// The service `kv`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Kv;

/// A query of the service `kv`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Query {
    /// Returns the value of a key, and when it expires.
    Get(Name),
    /// Lists keys with their values, sorted by name.
    List(Listing),
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(untagged)]
#[non_exhaustive]
pub enum Answer {
    /// The answer to `get`.
    Found(Found),
    /// The answer to `list`.
    Page(Page),
}

impl Service for Kv {
    const NAME: &'static str = "quorate-kv";
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Reply, Refusal> {
        match command {
            Command::Set(set) => write::set(tables, context, set),
            Command::Delete(delete) => write::delete(tables, context, delete),
            Command::DeletePrefix(step) => prefix::delete(tables, context, step),
            Command::Get(Name { key }) => {
                let read = run::single(tables, context, &Operation::get(Key::any(key)))?;
                Ok(Reply::Read { value: read.value, mod_revision: read.mod_revision })
            }
        }
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        match query {
            Query::Get(Name { key }) => names::check(&key).map(|()| Answer::Found(get(view, key))),
            Query::List(listing) => list(view, &listing).map(Answer::Page),
        }
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Answer>("Counters and registers as one kind of key.")
            .reply_to(&["get"], "Read")
            .reply_to(&["set", "delete"], "Written")
            .reply_to(&["delete_prefix"], "Deleted")
            .answer_to(&["get"], "Found")
            .answer_to(&["list"], "Page")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        write::refusal_text(key).or_else(|| prefix::refusal_text(key)).or_else(|| Keys.refusal_text(key))
    }

    fn frees_space(&self, command: &Command) -> bool {
        matches!(command, Command::Delete(_) | Command::DeletePrefix(_) | Command::Get(_))
    }

    fn command_needs(&self, command: &Command, need: &mut dyn FnMut(Need<'_>)) {
        match command {
            Command::Set(Set { key, .. }) | Command::Delete(Delete { key, .. }) => {
                Key::any(key).to_write(need)
            }
            Command::DeletePrefix(DeletePrefix { prefix, .. }) => Key::any(prefix).to_write(need),
            Command::Get(Name { key }) => Key::any(key).to_read(need),
        }
    }

    fn query_needs(&self, query: &Query, need: &mut dyn FnMut(Need<'_>)) {
        let (Query::Get(Name { key: name }) | Query::List(Listing { prefix: name, .. })) = query;
        Key::any(name).to_read(need);
    }
}
