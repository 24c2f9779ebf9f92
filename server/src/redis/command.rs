//! Finds the command of a request, and the session that the client gave for it.

use bytes::Bytes;
use quorate_machine::number::whole;
use quorate_redis::{Action, Call, Database, KeyName, MAX_KEYS, Parsed, Read, Rejected, Reply, Spec, Write};

use super::errors::quote;
use super::listeners::Mode;
use super::request::MAX_REQUEST;
use crate::pipeline::MAX_SEQUENCE;
use crate::scripts::{Eval, Item, Stamp};

/// The server keeps the replies to this many of a session's latest sequences, unless the client
/// acknowledges more.
const KEPT: u64 = 1_024;

/// A known command with the right number of arguments.
#[derive(Clone, Copy)]
pub(super) struct Command<'a> {
    pub(super) spec: &'static Spec,
    /// The name and the arguments.
    pub(super) words: &'a [&'a [u8]],
    /// From `QUORATE SESSION`. If that has no command, it is the command itself.
    pub(super) stamp: Option<Stamp>,
}

/// What a command does, unless it begins or ends a transaction.
pub(super) enum Meaning {
    /// It reads or changes keys.
    Keys(Item),
    /// It reads or deletes too many keys for one step.
    Bulk(Call),
    /// Its reply depends on no state.
    Known(Reply),
    Select(Database),
    /// It concerns the connection or the server.
    Other,
}

impl<'a> Command<'a> {
    /// Finds the command of a request. In a transaction, an error makes `EXEC` fail.
    pub(super) fn find(words: &'a [&'a [u8]], mode: Mode) -> Result<Self, Reply> {
        let spec = spec_of(words)?;
        if !mode.has(spec) {
            return Err(Reply::error(format!(
                "unknown command '{}': this is the Sentinel port. SENTINEL GET-MASTER-ADDR-BY-NAME mymaster \
                 names the port for keys",
                spec.name
            )));
        }
        let arguments = match words {
            [_, what] if spec.name == "QUORATE" && what.eq_ignore_ascii_case(b"open") => None,
            [_, arguments @ ..] if spec.name == "QUORATE" => Some(arguments),
            _ => None,
        };
        let Some(arguments) = arguments else { return Ok(Self { spec, words, stamp: None }) };
        let (stamp, inner) = session(arguments)?;
        if inner.is_empty() {
            return Ok(Self { spec, words, stamp: Some(stamp) });
        }
        match spec_of(inner)? {
            Spec { name: "QUORATE", .. } => {
                Err(Reply::error("QUORATE SESSION takes a command for keys, such as INCR"))
            }
            spec => Ok(Self { spec, words: inner, stamp: Some(stamp) }),
        }
    }

    pub(super) fn arguments(&self) -> &'a [&'a [u8]] {
        self.words.get(1..).unwrap_or_default()
    }

    /// The bytes of all words.
    pub(super) fn size(&self) -> usize {
        self.words.iter().map(|word| word.len()).sum()
    }

    pub(super) fn owned_words(&self) -> Vec<Bytes> {
        self.words.iter().copied().map(Bytes::copy_from_slice).collect()
    }

    /// The call, if this is a bulk request.
    fn bulk(&self, database: Database) -> Option<Call> {
        if self.arguments().len() <= MAX_KEYS && self.size() <= MAX_REQUEST {
            return None;
        }
        let keys = self.arguments().iter().copied().map(KeyName::from);
        let action = match self.spec.name {
            "DEL" | "UNLINK" => Action::Write(Write::Delete { keys: keys.collect() }),
            "MGET" => Action::Read(Read::GetAll { keys: keys.collect() }),
            "EXISTS" | "TOUCH" => Action::Read(Read::Exists { keys: keys.collect() }),
            _ => return None,
        };
        Some(Call { database, action })
    }

    /// Parses the arguments, for a client that has selected `database`.
    pub(super) fn meaning(&self, database: Database) -> Meaning {
        if let Some(call) = self.bulk(database) {
            return Meaning::Bulk(call);
        }
        match self.spec.parse(database, self.words) {
            Ok(Parsed::Call(call)) => Meaning::Keys(Item::Call(call)),
            Ok(Parsed::Reply(reply)) | Err(reply) => Meaning::Known(reply),
            Ok(Parsed::Select(database)) => Meaning::Select(database),
            Ok(Parsed::Other) if self.spec.name.starts_with("EVAL") => Eval::parse(self.owned_words())
                .map_or_else(Meaning::Known, |eval| Meaning::Keys(Item::Eval(eval))),
            Ok(Parsed::Other) => Meaning::Other,
        }
    }
}

fn spec_of(words: &[&[u8]]) -> Result<&'static Spec, Reply> {
    quorate_redis::find(words).map_err(|rejected| match rejected {
        Rejected::Unknown => {
            Reply::error(format!("unknown command '{}'", quote(words.first().copied().unwrap_or_default())))
        }
        Rejected::Unsupported(error) => error,
        Rejected::Arity(spec) => Reply::wrong_arity(spec.name),
    })
}

/// Parses `SESSION ID SEQ [ACKED]`, and returns the words that follow.
fn session<'a>(arguments: &'a [&'a [u8]]) -> Result<(Stamp, &'a [&'a [u8]]), Reply> {
    let number = |place: usize| std::str::from_utf8(arguments.get(place)?).ok().and_then(whole);
    let is_session = arguments.first().is_some_and(|what| what.eq_ignore_ascii_case(b"session"));
    let (true, Some(session @ 1..), Some(sequence @ 1..=MAX_SEQUENCE)) = (is_session, number(1), number(2))
    else {
        return Err(Reply::error(format!(
            "use QUORATE OPEN, or QUORATE SESSION ID SEQ [ACKED] [COMMAND ...], with numbers from 1 and SEQ up \
             to {MAX_SEQUENCE}"
        )));
    };
    match number(3) {
        None => Ok((Stamp { session, sequence, acked: sequence.saturating_sub(KEPT) }, &arguments[3..])),
        Some(acked) if acked < sequence => Ok((Stamp { session, sequence, acked }, &arguments[4..])),
        Some(_) => Err(Reply::error("ACKED must be lower than SEQ, whose reply cannot have arrived")),
    }
}

/// Splits off the subcommand, in upper case.
pub(super) fn subcommand<'a>(arguments: &'a [&'a [u8]]) -> (Vec<u8>, &'a [&'a [u8]]) {
    arguments.split_first().map(|(name, rest)| (name.to_ascii_uppercase(), rest)).unwrap_or_default()
}
