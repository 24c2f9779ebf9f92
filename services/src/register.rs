//! Registers: texts by name. An absent register is null, which differs from the empty text.
//!
//! - A register holds at most 256 KiB. An append copies the text, and one log entry may hold 4,096
//!   appends, which must not delay the node's heartbeats.
//! - Replies and events are stored and sent many times, so they include a text only up to 1 KiB.
//!   For a longer text they have null and its `length`. `get` and `list` always return whole texts.
//!   The reply to an append omits the previous text, because the new text begins with it.
//! - A change of the text emits an event on the topic named after the register. A delete emits
//!   null, with a `length` of null. A command that leaves the text unchanged emits nothing.
//! - The service `keys` can give a register an expiry. `append` keeps it, and the other commands remove
//!   it.

use quorate_service::{Context, Names, QueryContext, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Deserializer, Serialize};

use super::expiry::{self, Content, Slot};
use super::names::{self, Listing, default_name};

const REGISTERS: Table<String, String> = Table::of(Register::NAME, TABLE);
/// The name of the table. The service `redis` uses it too.
pub(super) const TABLE: &str = "registers";

/// Maximum size of a register's text, in bytes.
pub const MAX_TEXT_BYTES: usize = 1 << 18;
/// Maximum size of a text that replies, refusals and events include, in bytes.
pub const MAX_REPEATED_BYTES: usize = 1 << 10;

/// The service `register`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Register;

/// A command of the service `register`. Stored by position: append new variants, and never change
/// the fields of an existing one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Sets the text.
    Set {
        /// Register name.
        #[serde(default = "default_name")]
        name: String,
        /// The new text.
        text: String,
    },
    /// Appends to the text; an absent register counts as empty.
    Append {
        /// Register name.
        #[serde(default = "default_name")]
        name: String,
        /// The text to append.
        text: String,
    },
    /// Sets the text if the current text is `expect`.
    CompareAndSet {
        /// Register name.
        #[serde(default = "default_name")]
        name: String,
        /// The expected text; null if the register must be absent. Required, so that a forgotten
        /// field is not read as null.
        #[serde(deserialize_with = "required")]
        expect: Option<String>,
        /// The new text.
        text: String,
    },
    /// Removes the register.
    Delete {
        /// Register name.
        #[serde(default = "default_name")]
        name: String,
    },
}

impl Command {
    fn name(&self) -> &String {
        match self {
            Self::Set { name, .. }
            | Self::Append { name, .. }
            | Self::CompareAndSet { name, .. }
            | Self::Delete { name } => name,
        }
    }
}

/// serde reads a missing `Option` field as null, unless a function deserializes the field.
fn required<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Option::deserialize(deserializer)
}

/// The reply to a [`Command`]. If a length is present without its text, the text is longer than
/// [`MAX_REPEATED_BYTES`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The text before the command; null if there was none or it is omitted.
    pub previous: Option<String>,
    /// The length of the text before the command, in bytes; null if there was none.
    pub previous_length: Option<u64>,
    /// The text after the command; null if there is none or it is omitted.
    pub text: Option<String>,
    /// The length of the text after the command, in bytes; null if there is none.
    pub length: Option<u64>,
}

/// A query of the service `register`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    /// Returns the text of one register.
    Get {
        /// Register name.
        #[serde(default = "default_name")]
        name: String,
    },
    /// Lists registers, ordered by name. A page may end before its limit, after 1 MiB of text.
    List(Listing),
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Answer {
    /// Answers [`Query::Get`].
    Get {
        /// The text; null if the register is absent.
        text: Option<String>,
    },
    /// Answers [`Query::List`].
    List {
        /// One page of registers.
        registers: Vec<Row>,
        /// The name to pass as `after` for the next page; null on the last page.
        next: Option<String>,
    },
}

/// A register in the answer to [`Query::List`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    /// Register name.
    pub name: String,
    /// The whole text.
    pub text: String,
}

/// The event that a change of a register emits.
#[derive(Serialize)]
struct Changed<'a> {
    name: &'a str,
    text: Option<&'a str>,
    length: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

impl Content for String {
    const TAG: char = 'r';
    const TABLE: Table<String, Self> = REGISTERS;

    fn size(&self) -> usize {
        self.len()
    }

    fn emit_change(context: &mut Context<'_>, name: &str, previous: Option<&Self>, new: Option<&Self>) {
        if new != previous {
            let text = new.map(String::as_str);
            let event = Changed { name, text: repeated(text), length: length(text), expired: false };
            context.emit_for(Register::NAME, name, &event);
        }
    }

    fn emit_expiry(context: &mut Context<'_>, name: &str) {
        context.emit_for(Register::NAME, name, &Changed { name, text: None, length: None, expired: true });
    }
}

impl Service for Register {
    const NAME: &'static str = "register";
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
        let name = command.name().clone();
        names::check(&name)?;
        let slot = Slot::<String>::read(tables, &name);
        let previous = slot.value().map(String::as_str);
        let appends = matches!(command, Command::Append { .. });
        let text = text_after(command, previous)?;
        let reply = Reply {
            previous: repeated(previous).filter(|_| !appends).map(str::to_owned),
            previous_length: length(previous),
            text: repeated(text.as_deref()).map(str::to_owned),
            length: length(text.as_deref()),
        };
        let end = slot.end().filter(|_| appends);
        slot.write(tables, context, text.as_ref(), end);
        Ok(reply)
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        match query {
            Query::Get { name } => {
                names::check(&name)?;
                Ok(Answer::Get { text: expiry::get(view, &REGISTERS, &name) })
            }
            Query::List(listing) => {
                let page = expiry::page(view, &REGISTERS, &listing, String::len)?;
                let registers = page.rows.into_iter().map(|(name, text)| Row { name, text }).collect();
                Ok(Answer::List { registers, next: page.next })
            }
        }
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusal_text(key)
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

/// The services `keys` and `redis` use these texts too.
pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    Some(match key {
        "compare_failed.absent" => {
            "the register does not exist, so nothing was changed. Read it again before you retry"
        }
        "compare_failed.differs" => {
            "the register has another text ({bytes} bytes), so nothing was changed. Read it again before \
             you retry"
        }
        "too_large.text" => {
            "the text would take {bytes} bytes, and a register holds at most {max}; spread it over several \
             registers"
        }
        _ => return names::refusal_text(key),
    })
}

/// Returns the register's text after the command.
fn text_after(command: Command, previous: Option<&str>) -> Result<Option<String>, Refusal> {
    match command {
        Command::Set { text, .. } => {
            check_length(text.len())?;
            Ok(Some(text))
        }
        Command::Append { text, .. } => {
            let previous = previous.unwrap_or_default();
            check_length(previous.len() + text.len())?;
            Ok(Some([previous, &text].concat()))
        }
        Command::CompareAndSet { expect, text, .. } => {
            check_length(text.len())?;
            if expect.as_deref() != previous {
                return Err(compare_failed(previous));
            }
            Ok(Some(text))
        }
        Command::Delete { .. } => Ok(None),
    }
}

pub(super) fn check_length(length: usize) -> Result<(), Refusal> {
    if length <= MAX_TEXT_BYTES {
        return Ok(());
    }
    Err(Refusal::of("too_large.text").with("bytes", length).with("max", MAX_TEXT_BYTES).with_status(413))
}

/// The refusal carries the current text, unless that is too long to repeat.
fn compare_failed(current: Option<&str>) -> Refusal {
    let refusal = match current {
        None => Refusal::of("compare_failed.absent"),
        Some(text) => Refusal::of("compare_failed.differs").with("bytes", text.len()),
    };
    match repeated(current) {
        None if current.is_some() => refusal,
        text => refusal.with_current(text),
    }
}

fn repeated(text: Option<&str>) -> Option<&str> {
    text.filter(|text| text.len() <= MAX_REPEATED_BYTES)
}

fn length(text: Option<&str>) -> Option<u64> {
    text.map(|text| text.len() as u64)
}
