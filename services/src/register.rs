//! Registers: texts by name. An absent register is null, which differs from the empty text.
//!
//! - If the name is that of a counter, all requests but `delete` are refused with `wrong_kind`.
//! - A register holds at most 256 KiB. An append copies the text, and one log entry may hold 4,096
//!   appends, for which all other requests wait.
//! - Replies and events are stored and sent many times, so they include a text only up to 1 KiB.
//!   For a longer text they have null and its `length`. `get` and `list` always return whole texts.
//!   The reply to an append omits the previous text, because the new text begins with it.
//! - A change of the text emits an event on the topic named after the register. A delete emits
//!   null, with a `length` of null. A command that leaves the text unchanged emits nothing.
//! - The service `keys` can give a register an expiry. `append` keeps it, and the other commands remove
//!   it.
//! - The service `keys` and Redis clients can store bytes that are not UTF-8, and Redis clients up to
//!   1 MiB. Replies and events have only the `length` of such a binary value, and events also
//!   `"binary":true`. `get` refuses it with the code `binary`. Over HTTP, `list` has it in a list of its
//!   own.

use std::borrow::Cow;

use quorate_redis::{Bytes, Word};
use quorate_service::codec::{self, CodecError, Raw};
use quorate_service::{Context, Names, QueryContext, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Deserializer, Serialize};

use super::expiry::{self, Content, Extras, Slot};
use super::kinds::{self, COUNTERS, REGISTERS};
use super::names::{self, Listing, default_name};

/// The tag of the extension that contains a binary value.
const BINARY: u32 = 2;

/// Maximum size of a register's text, in bytes.
pub const MAX_TEXT_BYTES: usize = 1 << 18;
/// Maximum size of a text that replies, refusals and events include, in bytes.
pub const MAX_REPEATED_BYTES: usize = 1 << 10;

/// The service `register`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Register;

/// A command of the service `register`. Its variants and fields are final: the log stores them by
/// position, and programs match them exhaustively.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Sets the text.
    Set {
        /// Register name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
        /// The new text.
        #[serde(deserialize_with = "copied")]
        #[cfg_attr(feature = "schemas", schemars(length(max = MAX_TEXT_BYTES)))]
        text: String,
    },
    /// Appends to the text; an absent register counts as empty.
    Append {
        /// Register name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
        /// The text to append.
        #[serde(deserialize_with = "copied")]
        #[cfg_attr(feature = "schemas", schemars(length(max = MAX_TEXT_BYTES)))]
        text: String,
    },
    /// Sets the text if the current text is `expect`.
    CompareAndSet {
        /// Register name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
        /// The expected text; null if the register must be absent. Required, so that a forgotten
        /// field is not read as null.
        #[serde(deserialize_with = "required")]
        #[cfg_attr(feature = "schemas", schemars(schema_with = "crate::schemas::text_or_null"))]
        expect: Option<String>,
        /// The new text.
        #[serde(deserialize_with = "copied")]
        #[cfg_attr(feature = "schemas", schemars(length(max = MAX_TEXT_BYTES)))]
        text: String,
    },
    /// Removes the register.
    Delete {
        /// Register name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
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

/// Copies a long text from the input. For a `String`, bincode first fills a buffer with zeros.
fn copied<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Borrowed<'a>(#[serde(borrow)] Cow<'a, str>);
    Ok(Borrowed::deserialize(deserializer)?.0.into_owned())
}

/// The reply to a [`Command`]. If a length is present without its text, the text is longer than
/// [`MAX_REPEATED_BYTES`], or the value is binary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    /// Returns the text of one register.
    Get {
        /// Register name.
        #[serde(default = "default_name")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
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
        /// One page of registers, without those that have binary values.
        registers: Vec<Row>,
        /// The name to pass as `after` for the next page; null on the last page.
        next: Option<String>,
    },
}

/// A register in the answer to the query `list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Row {
    /// Register name.
    pub name: String,
    /// The whole text.
    pub text: String,
}

/// An [`Answer`], with the registers of its page that have binary values.
#[derive(Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(untagged)]
enum FullAnswer {
    Get {
        /// The text; null if the register is absent.
        text: Option<String>,
    },
    List {
        /// One page of registers, without those that have binary values.
        registers: Vec<Row>,
        /// The name to pass as `after` for the next page; null on the last page.
        next: Option<String>,
        /// The registers of the page that have binary values, if there are any.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        binary: Vec<BinaryRow>,
    },
}

/// A register whose value is not UTF-8.
#[derive(Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
struct BinaryRow {
    /// Register name.
    name: String,
    /// The whole value.
    #[cfg_attr(feature = "schemas", schemars(schema_with = "crate::schemas::binary"))]
    value: Word,
}

/// The event that a change of a register emits.
#[derive(Default, Serialize)]
struct Changed<'a> {
    name: &'a str,
    text: Option<&'a str>,
    length: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    binary: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

/// The value of a register: any bytes.
///
/// Invariant: its record begins with a text, so a service that reads the table as texts finds no damage.
/// For a binary value that text is empty, and the bytes are in an extension.
#[derive(PartialEq)]
pub(super) struct Data {
    bytes: Bytes,
    /// Whether the bytes are not UTF-8. A write needs that twice, and the check reads all bytes.
    is_binary: bool,
}

impl Data {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self { is_binary: str::from_utf8(&bytes).is_err(), bytes }
    }

    fn text(text: String) -> Self {
        Self { bytes: text.into(), is_binary: false }
    }

    pub(super) fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

impl Content for Data {
    const TAG: char = crate::leased::REGISTER_TAG;
    const TABLE: Table<String, Self> = Table::of(REGISTERS.service, REGISTERS.table);

    fn encode(&self, record: &mut Vec<u8>) {
        if self.is_binary {
            codec::encode_into("", record);
            codec::extend(record, BINARY, &Raw(&self.bytes));
        } else {
            codec::encode_into(&Raw(&self.bytes), record);
        }
    }

    fn decode(record: &[u8]) -> Result<(Self, Extras), CodecError> {
        let (text, extras): (&[u8], _) = expiry::decode(record)?;
        let binary =
            if text.is_empty() { codec::decode_extended::<&[u8], _>(record, BINARY)?.1 } else { None };
        let bytes = Bytes::copy_from_slice(binary.unwrap_or(text));
        Ok((Self { bytes, is_binary: binary.is_some() }, extras))
    }

    fn size(&self) -> usize {
        self.bytes.len()
    }

    fn emit_change(context: &mut Context<'_>, name: &str, previous: Option<&Self>, new: Option<&Self>) {
        if new != previous {
            let (bytes, binary) = (new.map(|new| &new.bytes[..]), new.is_some_and(|new| new.is_binary));
            let event =
                Changed { name, text: repeated(bytes), length: length(bytes), binary, expired: false };
            context.emit_for(Register::NAME, name, &event);
        }
    }

    fn emit_expiry(context: &mut Context<'_>, name: &str) {
        context.emit_for(Register::NAME, name, &Changed { name, expired: true, ..Changed::default() });
    }
}

impl Service for Register {
    const NAME: &'static str = REGISTERS.service;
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
        let name = command.name().clone();
        names::check(&name)?;
        let slot = Slot::<Data>::read(tables, &name);
        if slot.value().is_none() && !matches!(command, Command::Delete { .. }) {
            COUNTERS.check_absent(tables, &name)?;
        }
        let previous = slot.value().map(|data| &data.bytes[..]);
        let appends = matches!(command, Command::Append { .. });
        let new = data_after(command, previous)?;
        let text = new.as_ref().map(|data| &data.bytes[..]);
        let reply = Reply {
            previous: repeated(previous).filter(|_| !appends).map(str::to_owned),
            previous_length: length(previous),
            text: repeated(text).map(str::to_owned),
            length: length(text),
        };
        let end = slot.end().filter(|_| appends);
        slot.write(tables, context, new.as_ref(), end);
        Ok(reply)
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        Ok(match answer(view, query)? {
            FullAnswer::Get { text } => Answer::Get { text },
            FullAnswer::List { registers, next, .. } => Answer::List { registers, next },
        })
    }

    fn http_answer(
        &self,
        view: &View<'_>,
        _: &QueryContext,
        query: Query,
    ) -> Result<impl Serialize, Refusal> {
        answer(view, query)
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, FullAnswer>("Texts by name.")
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

fn answer(view: &View<'_>, query: Query) -> Result<FullAnswer, Refusal> {
    Ok(match query {
        Query::Get { name } => {
            names::check(&name)?;
            let data = Slot::<Data>::read(view, &name).into_value();
            if data.is_none() {
                COUNTERS.check_absent(view, &name)?;
            }
            FullAnswer::Get { text: data.map(|data| text_of(&name, data.bytes)).transpose()? }
        }
        Query::List(listing) => {
            let page = expiry::page::<Data>(view, &listing)?;
            let mut registers = Vec::with_capacity(page.rows.len());
            let mut binary = Vec::new();
            for (name, (data, _)) in page.rows {
                match String::from_utf8(data.bytes.into()) {
                    Ok(text) => registers.push(Row { name, text }),
                    Err(other) => binary.push(BinaryRow { name, value: Word(other.into_bytes().into()) }),
                }
            }
            FullAnswer::List { registers, next: page.next, binary }
        }
    })
}

/// Returns the value of the register `name` as a text. The refusal carries a short binary value.
pub(super) fn text_of(name: &str, bytes: Bytes) -> Result<String, Refusal> {
    String::from_utf8(bytes.into()).map_err(|other| {
        let bytes = Word(other.into_bytes().into());
        let refusal = Refusal::of("binary").with("name", name).with("bytes", bytes.len());
        if bytes.len() <= MAX_REPEATED_BYTES { refusal.with_current(bytes) } else { refusal }
    })
}

/// The services `keys` and `redis` use these texts too.
pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    Some(match key {
        "binary" => {
            "the register {name:?} holds {bytes} bytes of binary data, not a text; read it with keys/get"
        }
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
        _ => return kinds::refusal_text(key),
    })
}

/// Returns the register's value after the command.
fn data_after(command: Command, previous: Option<&[u8]>) -> Result<Option<Data>, Refusal> {
    match command {
        Command::Set { text, .. } => {
            check_length(text.len())?;
            Ok(Some(Data::text(text)))
        }
        Command::Append { text, .. } => {
            let previous = previous.unwrap_or_default();
            check_length(previous.len() + text.len())?;
            Ok(Some(Data::new([previous, text.as_bytes()].concat().into())))
        }
        Command::CompareAndSet { expect, text, .. } => {
            check_length(text.len())?;
            if expect.as_ref().map(String::as_bytes) != previous {
                return Err(compare_failed(previous));
            }
            Ok(Some(Data::text(text)))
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

/// The refusal carries the current text, unless that is binary or too long to repeat.
fn compare_failed(current: Option<&[u8]>) -> Refusal {
    let refusal = match current {
        None => Refusal::of("compare_failed.absent"),
        Some(text) => Refusal::of("compare_failed.differs").with("bytes", text.len()),
    };
    match repeated(current) {
        None if current.is_some() => refusal,
        text => refusal.with_current(text),
    }
}

fn repeated(text: Option<&[u8]>) -> Option<&str> {
    str::from_utf8(text.filter(|text| text.len() <= MAX_REPEATED_BYTES)?).ok()
}

fn length(text: Option<&[u8]>) -> Option<u64> {
    text.map(|text| text.len() as u64)
}
