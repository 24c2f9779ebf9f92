//! Counters and registers that expire, have bounds, and change together.
//!
//! The keys are the rows of the services `counter` and `register`. A change emits the events of
//! those services, and needs their permissions. This service has no topics of its own.
//!
//! - A [`Key`] names one kind, or accepts any. Each write gives it the revision of its command.
//! - A key can have a TTL, which also runs during outages, or belong to a lease. `set` replaces that. `add`
//!   and `minus` set it only if the key has none. `append` keeps it.
//! - An expiry emits the event of a delete, with `"expired":true`.
//! - Each command is an [`Operation`], or a [`Transaction`] of them.
//!
//! ```
//! use quorate_services::keys::{Condition, Operation, Transaction};
//!
//! let transfer = Transaction::new()
//!     .when(Condition::at_least("ada", 10))
//!     .then(Operation::minus("ada", 10))
//!     .then(Operation::add("bob", 10));
//! let json = r#"{
//!     "if":   [{"at_least": {"counter": "ada", "value": 10}}],
//!     "then": [{"minus": {"counter": "ada", "amount": 10}}, {"add": {"counter": "bob", "amount": 10}}]
//! }"#;
//! assert_eq!(serde_json::from_str::<Transaction>(json).unwrap(), transfer);
//! ```

pub(crate) mod by_kind;
pub(crate) mod check;
mod entry;
mod key;
mod operation;
mod outcome;
mod refusals;
pub(crate) mod run;
#[cfg(feature = "schemas")]
mod schemas;
mod sweep;
mod transaction;
mod value;

use quorate_service::{Context, Millis, Names, Need, QueryContext, Refusal, Service, Tables, View};
use serde::{Deserialize, Serialize};

pub(crate) use self::entry::Entry;
pub use self::key::{Key, Keyed, Kind};
pub use self::operation::{Amount, Expiry, MAX_TTL_MS, NewValue, Operand, Operation};
pub use self::outcome::{Outcome, Transacted};
pub use self::run::{MAX_READ_BYTES, MAX_RETURNED_BYTES};
pub use self::transaction::{Condition, MAX_OPERATIONS, OnError, Transaction};
pub use self::value::Value;
use super::counter::Counter;
use super::{expiry, names};

/// The service `keys`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Keys;

/// A command of the service `keys`: a transaction, or a single [`Operation`]. Stored by position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Command {
    /// Runs a transaction of at most 128 operations.
    Transaction(Transaction),
    /// Returns the value of a key.
    Get(Key),
    /// Replaces the value and the expiry of a key.
    Set(Keyed<NewValue>),
    /// Adds to a counter. An absent counter is 0.
    Add(#[cfg_attr(feature = "schemas", schemars(transform = schemas::only_counter))] Keyed<Amount>),
    /// Subtracts from a counter.
    Minus(#[cfg_attr(feature = "schemas", schemars(transform = schemas::only_counter))] Keyed<Amount>),
    /// Appends to a register, and keeps its expiry.
    Append(
        #[cfg_attr(feature = "schemas", schemars(transform = schemas::only_register))] Keyed<Operand<Value>>,
    ),
    /// Removes a key, if it exists.
    Delete(Key),
    /// Replaces the expiry of a key that exists.
    Expire(Keyed<Expiry>),
    /// Removes the expiry of a key that exists.
    Persist(Key),
}

impl From<Operation> for Command {
    fn from(operation: Operation) -> Self {
        match operation {
            Operation::Get(key) => Self::Get(key),
            Operation::Set(set) => Self::Set(set),
            Operation::Add(add) => Self::Add(add),
            Operation::Minus(minus) => Self::Minus(minus),
            Operation::Append(append) => Self::Append(append),
            Operation::Delete(key) => Self::Delete(key),
            Operation::Expire(expire) => Self::Expire(expire),
            Operation::Persist(key) => Self::Persist(key),
        }
    }
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub enum Reply {
    /// The reply to a transaction.
    Transacted(Transacted),
    /// The reply to a single operation.
    Outcome(Outcome),
}

/// A query of the service `keys`. Its answer is an [`Outcome`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Query {
    /// Returns the value of a key, and when it expires.
    Get(Key),
    /// Returns when a key expires, without the text of a register.
    Ttl(Key),
}

impl Service for Keys {
    const NAME: &'static str = expiry::SERVICE;
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    const LIMITS_LISTS: bool = true;
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Outcome;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Reply, Refusal> {
        let operation = match command {
            Command::Transaction(transaction) => {
                check::size(&transaction)?;
                return run::transaction(tables, context, &transaction).map(Reply::Transacted);
            }
            Command::Get(key) => Operation::Get(key),
            Command::Set(set) => Operation::Set(set),
            Command::Add(add) => Operation::Add(add),
            Command::Minus(minus) => Operation::Minus(minus),
            Command::Append(append) => Operation::Append(append),
            Command::Delete(key) => Operation::Delete(key),
            Command::Expire(expire) => Operation::Expire(expire),
            Command::Persist(key) => Operation::Persist(key),
        };
        run::single(tables, context, &operation).map(Reply::Outcome)
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Outcome, Refusal> {
        let (Query::Get(key) | Query::Ttl(key)) = &query;
        names::check(&key.name)?;
        let entry = Entry::read(view, key);
        entry.check_kind(view)?;
        Ok(match query {
            Query::Get(_) => entry.with_value(view),
            Query::Ttl(_) => entry.summary(view),
        })
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Outcome>(
            "Counters and registers that expire, have bounds, and change together.",
        )
        .reply_to(&["transaction"], "Transacted")
        .reply_to(&["get", "set", "add", "minus", "append", "delete", "expire", "persist"], "Outcome")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusals::text(key)
    }

    fn next_uptime_deadline(&self, view: &View<'_>) -> Option<Millis> {
        expiry::next_deadline(view)
    }

    fn tick(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        sweep::past_deadlines(tables, context);
        sweep::ended_leases(tables, context);
    }

    fn frees_space(&self, command: &Command) -> bool {
        match command {
            Command::Transaction(transaction) => transaction.operations().all(|operation| {
                matches!(
                    operation,
                    Operation::Get(_) | Operation::Delete(_) | Operation::Expire(_) | Operation::Persist(_)
                )
            }),
            Command::Get(_) | Command::Delete(_) | Command::Expire(_) | Command::Persist(_) => true,
            Command::Set(_) | Command::Add(_) | Command::Minus(_) | Command::Append(_) => false,
        }
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        // It leads to a delete.
        matches!(command, Command::Expire(_))
    }

    fn command_needs(&self, command: &Command, need: &mut dyn FnMut(Need<'_>)) {
        match command {
            Command::Transaction(transaction) => {
                if transaction.keys().next().is_none() {
                    // Nobody may write to the log without any permission.
                    need(Need::read(Counter::NAME, Names::Any));
                }
                transaction.needs(need);
            }
            Command::Get(key) => key.to_read(need),
            Command::Set(Keyed { key, .. })
            | Command::Add(Keyed { key, .. })
            | Command::Minus(Keyed { key, .. })
            | Command::Append(Keyed { key, .. })
            | Command::Expire(Keyed { key, .. })
            | Command::Delete(key)
            | Command::Persist(key) => key.to_write(need),
        }
    }

    fn query_needs(&self, query: &Query, need: &mut dyn FnMut(Need<'_>)) {
        let (Query::Get(key) | Query::Ttl(key)) = query;
        key.to_read(need);
    }
}
