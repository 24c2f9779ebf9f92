//! Write services for Quorate: deterministic state machines that Quorate replicates.
//!
//! A [`Service`] has commands, which change its [`Tables`], and queries, which read them. Quorate
//! makes the commands durable, and applies each of them exactly once and in the same order on every
//! server. This crate itself uses no disk, network, clock or random numbers.
//!
//! ```
//! use quorate_service::{Context, QueryContext, Refusal, Service, Table, Tables, View};
//! use serde::{Deserialize, Serialize};
//!
//! /// Counts votes for names.
//! struct Votes;
//!
//! const VOTES: Table<String, u64> = Table::new("votes");
//!
//! #[derive(Serialize, Deserialize)]
//! #[serde(rename_all = "snake_case")]
//! enum Command {
//!     Vote { name: String },
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! #[serde(rename_all = "snake_case")]
//! enum Query {
//!     Count { name: String },
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Count {
//!     votes: u64,
//! }
//!
//! impl Service for Votes {
//!     const NAME: &'static str = "votes";
//!     type Command = Command;
//!     type Reply = Count;
//!     type Query = Query;
//!     type Answer = Count;
//!
//!     fn apply(&self, tables: &mut Tables, _: &mut Context, command: Command) -> Result<Count, Refusal> {
//!         let Command::Vote { name } = command;
//!         let votes = tables.get(&VOTES, &name).unwrap_or(0) + 1;
//!         tables.put(&VOTES, &name, &votes);
//!         Ok(Count { votes })
//!     }
//!
//!     fn query(&self, view: &View, _: &QueryContext, query: Query) -> Result<Count, Refusal> {
//!         let Query::Count { name } = query;
//!         Ok(Count { votes: view.get(&VOTES, &name).unwrap_or(0) })
//!     }
//! }
//! ```

pub mod codec;
mod context;
#[doc(hidden)]
pub mod events;
mod needs;
#[doc(hidden)]
pub mod principals;
mod refusal;
mod schemas;
mod service;
pub mod tables;

pub use self::context::{Context, Millis, QueryContext};
#[doc(hidden)]
pub use self::context::{Moment, POSTPONED};
pub use self::events::{Event, MAX_EVENT_BYTES, Position};
pub use self::needs::Names;
#[doc(hidden)]
pub use self::needs::{Level, Need};
pub use self::refusal::{Reason, Refusal};
pub use self::schemas::Schemas;
pub use self::service::{Lookup, Service};
#[doc(hidden)]
pub use self::tables::{Extended, Waits};
pub use self::tables::{Key, Readable, Table, Tables, Timed, View};
