//! Counters and registers as Redis clients see them: keys with texts.
//!
//! - A key with a whole number is a counter, and a key with another text is a register. Each command
//!   changes the kind if the new text requires it, and emits the events of the service that owns the
//!   row.
//! - `counter` and `register` can create both kinds with the same name. Then the key has the
//!   counter's value, and a delete removes both.
//! - An append always makes a register. If its text is a whole number, [`Command::Increase`] makes
//!   it a counter again.
//! - `SET` removes the expiry that the service `keys` gave a key. The other commands keep it, also if
//!   they change the kind.
//!
//! Older builds do not know this service, and would stop at its first command. So a server proposes
//! [`Command::Enable`] when all members have the service, and no other command before that.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use quorate_service::{
    Context, Extended, Names, QueryContext, Refusal, Service, Table, Tables, Timed as _, View,
};
use serde::de::{Deserializer, Visitor};
use serde::{Deserialize, Serialize};

use super::counter::COUNTERS;
use super::expiry::{self, End, Slot};
use super::names::{self, Listing};
use super::register::{self, Register};

/// Has a row if all members have this service.
const ENABLED: Table<(), bool> = Table::new("enabled");
/// The registers, without their texts.
const LENGTHS: Table<String, Length> = Table::of(Register::NAME, register::TABLE);

/// Maximum number of keys in one command.
pub const MAX_KEYS: usize = 1_000;
/// Maximum size of the previous text that a `SET` with `GET` returns, in bytes. The replies to all
/// commands of a log entry are in memory at the same time.
pub const MAX_PREVIOUS_BYTES: usize = 16 << 10;

/// The service `redis`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Redis;

/// A command of the service `redis`. Stored by position: append new variants, and never change the
/// fields of an existing one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Records that all members of the cluster have this service.
    Enable {},
    /// `SET`: sets the text of a key if the condition holds.
    Set {
        /// The key.
        key: String,
        /// The new text.
        text: String,
        /// The condition.
        only_if: Condition,
        /// Whether the reply contains the previous text.
        get: bool,
    },
    /// `INCRBY` and its relatives: adds to a whole number. An absent key counts as 0.
    Increase {
        /// The key.
        key: String,
        /// The amount to add, which may be negative.
        by: i64,
    },
    /// `APPEND`: appends to the text of a key. An absent key counts as empty.
    Append {
        /// The key.
        key: String,
        /// The text to append.
        text: String,
    },
    /// `DEL`: removes keys.
    Delete {
        /// The keys, at most [`MAX_KEYS`].
        keys: Vec<String>,
    },
}

/// The condition of [`Command::Set`]. Stored by position, like the commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// No condition.
    Always,
    /// `NX`: the key is absent.
    Absent,
    /// `XX`: the key exists.
    Present,
    /// `IFEQ`: the key has this text.
    Equal(String),
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command was carried out.
    Done {},
    /// The condition did not hold, so nothing was changed.
    NotSet {},
    /// The text before a `SET` with `GET`, whether or not its condition held.
    Previous {
        /// The text; null if the key was absent.
        previous: Option<String>,
    },
    /// The new number, the new length in bytes, or the number of removed keys.
    Number {
        /// The number.
        value: i64,
    },
}

/// A query of the service `redis`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    /// Returns the text of a key.
    Get {
        /// The key.
        key: String,
    },
    /// Lists keys, in order. A page may end before its limit.
    Keys(Listing),
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Answer {
    /// Answers [`Query::Get`].
    Text {
        /// The text; null if the key is absent.
        text: Option<String>,
    },
    /// Answers [`Query::Keys`].
    Keys(Keys),
}

/// One page of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Keys {
    /// The keys, in order.
    pub keys: Vec<String>,
    /// The key to pass as `after` for the next page; null on the last page.
    pub next: Option<String>,
}

/// What a key has.
struct Value<'a> {
    key: &'a String,
    counter: Slot<'a, i64>,
    /// Only read if there is no counter.
    register: Option<Slot<'a, String>>,
}

impl<'a> Value<'a> {
    fn read(tables: &impl Extended, key: &'a String) -> Self {
        let counter = Slot::<i64>::read(tables, key);
        let register = counter.value().is_none().then(|| Slot::read(tables, key));
        Self { key, counter, register }
    }

    /// The text that clients see; `None` if the key is absent.
    fn text(&self) -> Option<Cow<'_, str>> {
        match &self.register {
            None => self.counter.value().map(|number| Cow::Owned(number.to_string())),
            Some(register) => register.value().map(|text| Cow::Borrowed(text.as_str())),
        }
    }

    /// The number, which is 0 if the key is absent; `None` if the key has another text.
    fn number(&self) -> Option<i64> {
        match &self.register {
            None => self.counter.value().copied(),
            Some(register) => register.value().map_or(Some(0), |text| whole_number(text)),
        }
    }

    fn end(&self) -> Option<End> {
        self.register.as_ref().map_or(self.counter.end(), Slot::end)
    }

    fn meets(&self, condition: &Condition) -> bool {
        match condition {
            Condition::Always => true,
            Condition::Absent => self.text().is_none(),
            Condition::Present => self.text().is_some(),
            Condition::Equal(wanted) => self.text().as_deref() == Some(wanted.as_str()),
        }
    }

    /// Makes the key a counter.
    fn write_number(self, tables: &mut Tables<'_>, context: &mut Context<'_>, number: i64, end: Option<End>) {
        if let Some(register) = self.register {
            register.remove(tables, context);
        }
        self.counter.write(tables, context, Some(&number), end);
    }

    /// Makes the key a register. `None` removes it.
    fn write_text(
        self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        text: Option<String>,
        end: Option<End>,
    ) {
        // A register can exist beside the counter.
        let register = self.register.unwrap_or_else(|| Slot::read(tables, self.key));
        self.counter.remove(tables, context);
        register.write(tables, context, text.as_ref(), end);
    }
}

/// Returns the number that a text stands for, if it is written as Redis writes numbers: without a
/// plus sign and without superfluous zeros.
pub fn whole_number(text: &str) -> Option<i64> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_canonical = text == "0" || digits.starts_with(|first: char| ('1'..='9').contains(&first));
    if is_canonical { text.parse().ok() } else { None }
}

impl Service for Redis {
    const NAME: &'static str = "redis";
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
            Command::Enable {} => {
                tables.put(&ENABLED, &(), &true);
                Ok(Reply::Done {})
            }
            Command::Set { key, text, only_if, get } => {
                names::check(&key)?;
                register::check_length(text.len())?;
                set(tables, context, &key, text, &only_if, get)
            }
            Command::Increase { key, by } => {
                names::check(&key)?;
                increase(tables, context, &key, by)
            }
            Command::Append { key, text } => {
                names::check(&key)?;
                let value = Value::read(tables, &key);
                let whole = [value.text().as_deref().unwrap_or_default(), &text].concat();
                let (length, end) = (whole.len(), value.end());
                register::check_length(length)?;
                value.write_text(tables, context, Some(whole), end);
                Ok(Reply::Number { value: length as i64 })
            }
            Command::Delete { keys } => {
                if keys.len() > MAX_KEYS {
                    return Err(too_many_keys(keys.len()));
                }
                keys.iter().try_for_each(|key| names::check(key))?;
                let removed = keys.iter().filter(|key| remove(tables, context, key)).count();
                Ok(Reply::Number { value: removed as i64 })
            }
        }
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        match query {
            Query::Get { key } => Ok(Answer::Text { text: get(view, &key)? }),
            Query::Keys(listing) => keys(view, &listing).map(Answer::Keys),
        }
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusal_text(key)
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        // It comes before the first command, which may be a delete.
        matches!(command, Command::Enable {})
    }

    fn command_names<'a>(&self, command: &'a Command) -> Names<'a> {
        match command {
            Command::Enable {} => Names::All,
            Command::Set { key, .. } | Command::Increase { key, .. } | Command::Append { key, .. } => {
                Names::Prefix(key)
            }
            Command::Delete { keys } => Names::Each(keys),
        }
    }

    fn query_names<'a>(&self, query: &'a Query) -> Names<'a> {
        match query {
            Query::Get { key } => Names::Prefix(key),
            Query::Keys(listing) => Names::Prefix(&listing.prefix),
        }
    }
}

fn refusal_text(key: &str) -> Option<&'static str> {
    Some(match key {
        // The next two are the texts of Redis, because programs compare them.
        "not_a_number" => "value is not an integer or out of range",
        "overflow" => "increment or decrement would overflow",
        "too_large.keys" => "the command has {keys} keys, and takes at most {max}: send several commands",
        "too_large.previous" => {
            "the previous value has {bytes} bytes, and SET with GET returns at most {max}: nothing was \
             changed. Use GET, then SET with IFEQ"
        }
        _ => return register::refusal_text(key),
    })
}

/// Returns the text of a key, or `None` if it is absent.
///
/// # Errors
/// A [`Refusal`], if the key is invalid.
pub fn get(view: &View<'_>, key: &String) -> Result<Option<String>, Refusal> {
    names::check(key)?;
    let Value { counter, register, .. } = Value::read(view, key);
    Ok(register.map_or_else(|| counter.value().map(i64::to_string), Slot::into_value))
}

/// Returns the length of a key's text in bytes, or `None` if the key is absent.
///
/// # Errors
/// A [`Refusal`], if the key is invalid.
pub fn length(view: &View<'_>, key: &String) -> Result<Option<usize>, Refusal> {
    names::check(key)?;
    Ok(match expiry::get(view, &COUNTERS, key) {
        Some(number) => Some(number.to_string().len()),
        None => expiry::get(view, &LENGTHS, key).map(|length| length.0),
    })
}

/// The prefixes of the rows of all tables that contain keys.
pub fn key_tables() -> [Vec<u8>; 2] {
    [COUNTERS.prefix(Redis::NAME), LENGTHS.prefix(Redis::NAME)]
}

/// Whether the tables of [`key_tables`] contain expired keys, which a tick will remove.
pub fn has_expired_rows(view: &View<'_>) -> bool {
    expiry::next_deadline(view).is_some_and(|deadline| view.has_passed(deadline))
}

/// Whether [`Command::Enable`] was applied.
pub fn is_enabled(view: &View<'_>) -> bool {
    view.get(&ENABLED, &()).is_some()
}

fn set(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    key: &String,
    text: String,
    only_if: &Condition,
    get: bool,
) -> Result<Reply, Refusal> {
    let value = Value::read(tables, key);
    let holds = value.meets(only_if);
    let reply = match (get, holds) {
        (true, _) => Reply::Previous { previous: previous(&value)? },
        (false, true) => Reply::Done {},
        (false, false) => Reply::NotSet {},
    };
    match whole_number(&text) {
        _ if !holds => {}
        Some(number) => value.write_number(tables, context, number, None),
        None => value.write_text(tables, context, Some(text), None),
    }
    Ok(reply)
}

/// Returns the text for the reply to a `SET` with `GET`.
fn previous(value: &Value<'_>) -> Result<Option<String>, Refusal> {
    match value.text() {
        Some(text) if text.len() > MAX_PREVIOUS_BYTES => Err(Refusal::of("too_large.previous")
            .with("bytes", text.len())
            .with("max", MAX_PREVIOUS_BYTES)
            .with_status(413)),
        text => Ok(text.map(Cow::into_owned)),
    }
}

fn increase(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    key: &String,
    by: i64,
) -> Result<Reply, Refusal> {
    let value = Value::read(tables, key);
    let Some(before) = value.number() else {
        return Err(Refusal::of("not_a_number"));
    };
    let Some(after) = before.checked_add(by) else {
        return Err(Refusal::of("overflow").with_current(before));
    };
    let end = value.end();
    value.write_number(tables, context, after, end);
    Ok(Reply::Number { value: after })
}

/// Removes the counter and the register with this name. Returns whether there was one.
fn remove(tables: &mut Tables<'_>, context: &mut Context<'_>, key: &String) -> bool {
    let value = Value::read(tables, key);
    let existed = value.text().is_some();
    value.write_text(tables, context, None, None);
    existed
}

fn too_many_keys(keys: usize) -> Refusal {
    Refusal::of("too_large.keys").with("keys", keys).with("max", MAX_KEYS).with_status(413)
}

/// Returns a page of keys.
///
/// # Errors
/// A [`Refusal`], if the limit is invalid.
pub fn keys(view: &View<'_>, listing: &Listing) -> Result<Keys, Refusal> {
    let counters = expiry::page(view, &COUNTERS, listing, |_| size_of::<i64>())?;
    let registers = expiry::page(view, &LENGTHS, listing, |length| length.0)?;
    // Beyond the end of an incomplete page, the other page may lack keys between its own.
    let end = [&counters.next, &registers.next].into_iter().flatten().min().cloned();
    let counters = counters.rows.into_iter().map(|(key, _)| key);
    let registers = registers.rows.into_iter().map(|(key, _)| key);
    let all: BTreeSet<String> =
        counters.chain(registers).filter(|key| end.as_ref().is_none_or(|end| key <= end)).collect();
    let found = all.len();
    let keys: Vec<String> = all.into_iter().take(listing.limit as usize).collect();
    let next = if keys.len() < found { keys.last().cloned() } else { end };
    Ok(Keys { keys, next })
}

/// The length of a stored text. Reads the text without copying it.
struct Length(usize);

impl<'de> Deserialize<'de> for Length {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(LengthVisitor).map(Self)
    }
}

struct LengthVisitor;

impl Visitor<'_> for LengthVisitor {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text")
    }

    fn visit_str<E>(self, text: &str) -> Result<usize, E> {
        Ok(text.len())
    }
}

#[cfg(test)]
mod tests {
    use super::whole_number;

    #[test]
    fn a_number_is_written_as_redis_writes_it() {
        for number in [0, 1, -1, 10, i64::MIN, i64::MAX] {
            assert_eq!(whole_number(&number.to_string()), Some(number));
        }
        for text in ["", "-", "+1", "01", "-0", "00", " 1", "1 ", "1.0", "1e3", "9223372036854775808", "٣"] {
            assert_eq!(whole_number(text), None, "{text:?}");
        }
    }
}
