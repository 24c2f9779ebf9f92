//! Counters: signed 64-bit numbers by name. An absent counter is 0.
//!
//! - If the name is that of a register, all requests but `delete` are refused with `wrong_kind`.
//! - An overflow is refused and changes nothing.
//! - `set` creates a counter, even with the value 0. It is listed until it is deleted.
//! - Each change of the list emits an event on the topic named after the counter. A delete emits 0,
//!   with `"deleted":true`. A command that changes nothing emits nothing.
//! - Before cluster version 3, events show only values: they have no `deleted`, and creating or
//!   deleting a counter with the value 0 emits nothing.
//! - The service `keys` can give a counter an expiry. `add` and `minus` keep it, and the other commands
//!   remove it.

use quorate_service::codec::{self, CodecError};
use quorate_service::{Context, Names, QueryContext, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Serialize};

use super::expiry::{self, Content, Extras, Slot};
use super::kinds::{self, COUNTERS, REGISTERS};
use super::names::{self, Listing, default_name};
use super::register::Data;
use super::revisions;

/// The first cluster version in which events show whether a counter exists.
const SHOWS_EXISTENCE_SINCE: u32 = 3;

/// The service `counter`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counter;

/// A command of the service `counter`. Its variants and fields are final: the log stores them by
/// position, and programs match them exhaustively.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Adds an amount, which may be negative.
    Add {
        /// Counter name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
        /// The amount to add.
        amount: i64,
    },
    /// Subtracts an amount, which may be negative.
    Minus {
        /// Counter name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
        /// The amount to subtract.
        amount: i64,
    },
    /// Sets the value.
    Set {
        /// Counter name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
        /// The new value.
        value: i64,
    },
    /// Sets the value if the current value is `expect`. An absent counter has the value 0.
    CompareAndSet {
        /// Counter name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
        /// The expected value.
        expect: i64,
        /// The new value.
        value: i64,
    },
    /// Removes the counter.
    Delete {
        /// Counter name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
    },
}

impl Command {
    fn name(&self) -> &String {
        match self {
            Self::Add { name, .. }
            | Self::Minus { name, .. }
            | Self::Set { name, .. }
            | Self::CompareAndSet { name, .. }
            | Self::Delete { name } => name,
        }
    }

    /// Returns the value after the command, given the value before it.
    fn value_after(&self, previous: i64) -> Result<i64, Refusal> {
        match self {
            Self::Add { amount, .. } => previous
                .checked_add(*amount)
                .ok_or_else(|| overflow(Refusal::of("overflow.add"), *amount, previous)),
            Self::Minus { amount, .. } => previous
                .checked_sub(*amount)
                .ok_or_else(|| overflow(Refusal::of("overflow.minus"), *amount, previous)),
            Self::CompareAndSet { expect, .. } if *expect != previous => Err(Refusal::of("compare_failed")
                .with("value", previous)
                .with("expect", expect)
                .with_current(previous)),
            Self::Set { value, .. } | Self::CompareAndSet { value, .. } => Ok(*value),
            Self::Delete { .. } => Ok(0),
        }
    }
}

/// Adds the parameters that both kinds of overflow have.
fn overflow(refusal: Refusal, amount: i64, previous: i64) -> Refusal {
    refusal.with("amount", amount).with("value", previous).with_current(previous)
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Reply {
    /// The value before the command.
    pub previous: i64,
    /// The value after the command; 0 after a delete.
    pub value: i64,
}

/// A query of the service `counter`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    /// Returns the value of one counter.
    Get {
        /// Counter name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
    },
    /// Lists counters, ordered by name.
    List(Listing),
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Answer {
    /// Answers [`Query::Get`].
    Get {
        /// The value; 0 if the counter is absent.
        value: i64,
    },
    /// Answers [`Query::List`].
    List {
        /// One page of counters.
        counters: Vec<Row>,
        /// The name to pass as `after` for the next page; null on the last page.
        next: Option<String>,
    },
}

/// A counter in the answer to the query `list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Row {
    /// Counter name.
    pub name: String,
    /// The current value.
    pub value: i64,
}

/// The event that a change of a counter emits.
#[derive(Serialize)]
struct Changed<'a> {
    name: &'a str,
    value: i64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

impl Content for i64 {
    const TAG: char = crate::leased::COUNTER_TAG;
    const TABLE: Table<String, Self> = Table::of(COUNTERS.service, COUNTERS.table);

    fn encode(&self, record: &mut Vec<u8>) {
        codec::encode_into(self, record);
    }

    fn decode(record: &[u8]) -> Result<(Self, Extras), CodecError> {
        expiry::decode(record)
    }

    fn size(&self) -> usize {
        size_of::<Self>()
    }

    fn emit_change(context: &mut Context<'_>, name: &str, previous: Option<&Self>, new: Option<&Self>) {
        let value = new.copied().unwrap_or(0);
        let shows_existence = context.cluster_version() >= SHOWS_EXISTENCE_SINCE;
        let is_change =
            if shows_existence { new != previous } else { value != previous.copied().unwrap_or(0) };
        if is_change {
            let deleted = shows_existence && new.is_none();
            context.emit_for(Counter::NAME, name, &Changed { name, value, deleted, expired: false });
        }
    }

    fn emit_expiry(context: &mut Context<'_>, name: &str) {
        context.emit_for(Counter::NAME, name, &Changed { name, value: 0, deleted: true, expired: true });
    }

    /// A register that the counter has hidden becomes the key, so that must get a new revision.
    fn removed(tables: &mut Tables<'_>, context: &mut Context<'_>, name: &String) {
        if revisions::exist(tables) {
            Slot::<Data>::read(tables, name).touch(tables, context);
        }
    }
}

impl Service for Counter {
    const NAME: &'static str = COUNTERS.service;
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    const COMMANDS_ALWAYS_DECODE: bool = true;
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
        let name = command.name();
        names::check(name)?;
        let slot = Slot::<i64>::read(tables, name);
        if slot.value().is_none() && !matches!(command, Command::Delete { .. }) {
            REGISTERS.check_absent(tables, name)?;
        }
        let previous = slot.value().copied().unwrap_or(0);
        let value = command.value_after(previous)?;
        let (new, end) = match command {
            Command::Add { .. } | Command::Minus { .. } => (Some(&value), slot.end()),
            Command::Set { .. } | Command::CompareAndSet { .. } => (Some(&value), None),
            Command::Delete { .. } => (None, None),
        };
        slot.write(tables, context, new, end);
        Ok(Reply { previous, value })
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        match query {
            Query::Get { name } => {
                names::check(&name)?;
                let value = Slot::read(view, &name).into_value();
                if value.is_none() {
                    REGISTERS.check_absent(view, &name)?;
                }
                Ok(Answer::Get { value: value.unwrap_or(0) })
            }
            Query::List(listing) => {
                let page = expiry::page(view, &listing)?;
                let counters = page.rows.into_iter().map(|(name, (value, _))| Row { name, value }).collect();
                Ok(Answer::List { counters, next: page.next })
            }
        }
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Answer>("Signed 64-bit numbers by name.")
            .answer_to(&["get"], "Get")
            .answer_to(&["list"], "List")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusal_text(key)
    }

    fn frees_space(&self, command: &Command) -> bool {
        matches!(command, Command::Delete { .. })
    }

    fn command_names<'a>(&self, command: &'a Command) -> Names<'a> {
        Names::Prefix(command.name())
    }

    fn query_names<'a>(&self, query: &'a Query) -> Names<'a> {
        match query {
            Query::Get { name } => Names::Prefix(name),
            Query::List(listing) => Names::Prefix(&listing.prefix),
        }
    }

    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a> {
        Names::Prefix(topic)
    }
}

fn refusal_text(key: &str) -> Option<&'static str> {
    Some(match key {
        "compare_failed" => {
            "the value is {value}, not {expect}, so nothing was changed. Read it again before you retry"
        }
        "overflow.add" => {
            "adding {amount} leaves the range of a counter, -9223372036854775808 to 9223372036854775807; \
             its value stays {value}"
        }
        "overflow.minus" => {
            "subtracting {amount} leaves the range of a counter, -9223372036854775808 to \
             9223372036854775807; its value stays {value}"
        }
        _ => return kinds::refusal_text(key),
    })
}
