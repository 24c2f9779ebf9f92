//! Counters and registers as Redis clients see them: keys with texts.
//!
//! - A key with a whole number is a counter, and a key with another text is a register. Each command
//!   changes the kind if the new text requires it, and emits the events of the service that owns the
//!   row.
//! - If a name has both kinds, the key has the counter's value, and a delete removes both.
//! - A register can have a binary value. To return it as a text is refused with the code `binary`.
//! - An append always makes a register. If its text is a whole number, [`Command::Increase`] makes
//!   it a counter again.
//! - `SET` removes the expiry that the service `keys` gave a key. The other commands keep it, also if
//!   they change the kind.
//!
//! The Redis port uses the service [`keyspace`](crate::keyspace) instead. This one replays old logs, and
//! names the permissions and the calls that hooks see.

use quorate_redis::Value;
use quorate_service::{Context, Names, QueryContext, Refusal, Service, Table, Tables, Timed as _, View};
use serde::{Deserialize, Serialize};

use super::names::{self, Listing};
use super::strings::{self, Named};
use super::{expiry, register};

/// Has a row if all members have this service.
const ENABLED: Table<(), bool> = Table::new("enabled");

/// Maximum number of keys in one command.
pub const MAX_KEYS: usize = 1_000;
/// Maximum size of the previous text that a `SET` with `GET` returns, in bytes. The replies to all
/// commands of a log entry are in memory at the same time.
pub const MAX_PREVIOUS_BYTES: usize = 16 << 10;

/// The service `redis`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Redis;

/// A command of the service `redis`. Its variants and fields are final: the log stores them by
/// position, and programs match them exhaustively.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Records that all members of the cluster have this service.
    Enable {},
    /// `SET`: sets the text of a key if the condition holds.
    Set {
        /// The key.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        key: String,
        /// The new text.
        #[cfg_attr(feature = "schemas", schemars(length(max = register::MAX_TEXT_BYTES)))]
        text: String,
        /// The condition.
        only_if: Condition,
        /// Whether the reply contains the previous text.
        get: bool,
    },
    /// `INCRBY` and its relatives: adds to a whole number. An absent key counts as 0.
    Increase {
        /// The key.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        key: String,
        /// The amount to add, which may be negative.
        by: i64,
    },
    /// `APPEND`: appends to the text of a key. An absent key counts as empty.
    Append {
        /// The key.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        key: String,
        /// The text to append.
        #[cfg_attr(feature = "schemas", schemars(length(max = register::MAX_TEXT_BYTES)))]
        text: String,
    },
    /// `DEL`: removes keys.
    Delete {
        /// The keys, at most 1,000.
        #[cfg_attr(feature = "schemas", schemars(length(max = MAX_KEYS), inner(length(min = 1, max = names::MAX_NAME_BYTES))))]
        keys: Vec<String>,
    },
}

/// The condition of the command `set`.
// Stored by position, like the commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    /// Returns the text of a key.
    Get {
        /// The key.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        key: String,
    },
    /// Lists keys, in order. A page may end before its limit.
    Keys(Listing),
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Keys {
    /// The keys, in order.
    pub keys: Vec<String>,
    /// The key to pass as `after` for the next page; null on the last page.
    pub next: Option<String>,
}

/// Returns the number that a text stands for, if it is written as Redis writes numbers: without a
/// plus sign and without superfluous zeros.
pub fn whole_number(text: &str) -> Option<i64> {
    quorate_redis::whole_number(text.as_bytes())
}

impl Service for Redis {
    const NAME: &'static str = strings::SERVICE;
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    const LIMITS_LISTS: bool = true;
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
                let row = Named::read(tables, &key);
                let whole = [&row.bytes().unwrap_or_default()[..], text.as_bytes()].concat();
                let (length, end) = (whole.len(), row.end());
                register::check_length(length)?;
                row.write(tables, context, Some(Value::Bytes(whole.into())), end);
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

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Answer>(
            "Counters and registers as Redis clients see them. It is meant for the Redis port.",
        )
        .reply_to(&["enable", "set"], "Done")
        .reply_to(&["set"], "NotSet")
        .reply_to(&["set"], "Previous")
        .reply_to(&["increase", "append", "delete"], "Number")
        .answer_to(&["get"], "Text")
        .answer_to(&["keys"], "Keys")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusal_text(key)
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        // It comes before the first command, which may be a delete.
        matches!(command, Command::Enable {})
    }

    fn frees_space(&self, command: &Command) -> bool {
        matches!(command, Command::Delete { .. })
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
/// A [`Refusal`], if the key is invalid, or its value is binary.
pub fn get(view: &View<'_>, key: &String) -> Result<Option<String>, Refusal> {
    names::check(key)?;
    Named::read(view, key).bytes().map(|bytes| register::text_of(key, bytes)).transpose()
}

/// Returns the length of a key's text in bytes, or `None` if the key is absent.
///
/// # Errors
/// A [`Refusal`], if the key is invalid.
pub fn length(view: &View<'_>, key: &String) -> Result<Option<usize>, Refusal> {
    names::check(key)?;
    Ok(Named::read(view, key).bytes().map(|bytes| bytes.len()))
}

/// The prefixes of the rows of counters and registers.
pub fn key_tables() -> [Vec<u8>; 2] {
    let [counters, registers, _] = strings::key_tables();
    [counters, registers]
}

/// Whether the tables contain expired keys, which a tick will remove.
pub fn has_expired_rows(view: &View<'_>) -> bool {
    expiry::next_deadline(view).is_some_and(|deadline| view.has_passed(deadline))
}

fn set(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    key: &String,
    text: String,
    only_if: &Condition,
    get: bool,
) -> Result<Reply, Refusal> {
    let row = Named::read(tables, key);
    let current = row.value();
    let holds = match only_if {
        Condition::Always => true,
        Condition::Absent => current.is_none(),
        Condition::Present => current.is_some(),
        Condition::Equal(wanted) => current.as_ref().is_some_and(|value| value.bytes() == wanted.as_bytes()),
    };
    let reply = match (get, holds) {
        (true, _) => Reply::Previous { previous: current.map(|value| previous(key, value)).transpose()? },
        (false, true) => Reply::Done {},
        (false, false) => Reply::NotSet {},
    };
    if holds {
        let value = whole_number(&text).map_or_else(|| Value::Bytes(text.into()), Value::Number);
        row.write(tables, context, Some(value), None);
    }
    Ok(reply)
}

/// Returns the text for the reply to a `SET` with `GET`.
fn previous(key: &str, value: Value) -> Result<String, Refusal> {
    let bytes = value.into_bytes();
    if bytes.len() > MAX_PREVIOUS_BYTES {
        return Err(Refusal::of("too_large.previous")
            .with("bytes", bytes.len())
            .with("max", MAX_PREVIOUS_BYTES)
            .with_status(413));
    }
    register::text_of(key, bytes)
}

fn increase(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    key: &String,
    by: i64,
) -> Result<Reply, Refusal> {
    let row = Named::read(tables, key);
    let Some(before) = row.value().map_or(Some(0), |value| value.number()) else {
        return Err(Refusal::of("not_a_number"));
    };
    let Some(after) = before.checked_add(by) else {
        return Err(Refusal::of("overflow").with_current(before));
    };
    let end = row.end();
    row.write(tables, context, Some(Value::Number(after)), end);
    Ok(Reply::Number { value: after })
}

/// Removes the counter and the register with this name. Returns whether there was one.
fn remove(tables: &mut Tables<'_>, context: &mut Context<'_>, key: &String) -> bool {
    let row = Named::read(tables, key);
    let existed = row.value().is_some();
    row.write(tables, context, None, None);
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
    listing.check()?;
    let after = listing.after.as_ref().map(String::as_bytes);
    let page = strings::list_named(view, listing.prefix.as_bytes(), after, listing.limit as usize);
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    Ok(Keys {
        keys: page.rows.iter().map(|(name, ())| text(name)).collect(),
        next: page.next.as_deref().map(text),
    })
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
