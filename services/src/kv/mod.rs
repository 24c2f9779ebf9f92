//! Counters and registers as one kind of key, as the Redis port shows them.
//!
//! A whole number is stored as a counter, and any other value as a register. If a name has both, the key has the
//! counter's value, and a write or a delete removes the other one.
//!
//! This service is a facade, and has no rows and no log entries of its own. Servers log each command as its
//! [`Command::transaction`]. So it needs no cluster version, and hooks and permissions see the service `keys`.
//!
//! ```
//! use quorate_services::kv::{Command, Set};
//!
//! let set = Command::Set(Set::new("config/limit", "100").if_absent());
//! let json = r#"{"set": {"key": "config/limit", "value": "100", "if_absent": true}}"#;
//! assert_eq!(serde_json::from_str::<Command>(json).unwrap(), set);
//! ```

mod command;
mod read;

use quorate_service::{Context, Need, QueryContext, Refusal, Service, Tables, View};
use serde::{Deserialize, Serialize};

pub use self::command::{Command, FAILED_CONDITION, Name, Reply, Set, explain};
pub use self::read::{Changes, Found, Page, Row, get, list};
use crate::keys::{self, Key, Keys};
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
        Keys.apply(tables, context, command.into()).map(Reply::from).map_err(explain)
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
            .answer_to(&["get"], "Found")
            .answer_to(&["list"], "Page")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        Keys.refusal_text(key)
    }

    fn command_needs(&self, command: &Command, need: &mut dyn FnMut(Need<'_>)) {
        Keys.command_needs(&command.clone().into(), need);
    }

    fn query_needs(&self, query: &Query, need: &mut dyn FnMut(Need<'_>)) {
        let (Query::Get(Name { key: name }) | Query::List(Listing { prefix: name, .. })) = query;
        for key in [Key::counter(name), Key::register(name)] {
            Keys.query_needs(&keys::Query::Get(key), need);
        }
    }
}
