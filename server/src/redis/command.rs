//! The commands that read and change keys: what they are called, and how their words are parsed.

use quorate_machine::secrets;
use quorate_service::Names;
use quorate_services::redis::{Command, Condition, MAX_KEYS, whole_number};

use super::request::Words;
use super::value::Value;

/// A description of a command, for the check of its arguments and for `COMMAND`.
#[derive(Debug)]
pub(crate) struct Spec {
    /// In upper case.
    pub(crate) name: &'static str,
    /// The number of words with the command; if negative, the minimum.
    pub(crate) arity: i64,
    pub(crate) flags: &'static [&'static str],
    /// The first key, the last one from the start or from the end, and the step between keys.
    pub(super) keys: (i64, i64, i64),
}

const READ: &[&str] = &["readonly", "fast"];
const WRITE: &[&str] = &["write", "fast"];
const OTHER: &[&str] = &["fast", "loading", "stale"];
const NO_KEYS: (i64, i64, i64) = (0, 0, 0);
const ONE_KEY: (i64, i64, i64) = (1, 1, 1);
const ALL_KEYS: (i64, i64, i64) = (1, -1, 1);

const fn spec(name: &'static str, arity: i64, flags: &'static [&'static str], keys: (i64, i64, i64)) -> Spec {
    Spec { name, arity, flags, keys }
}

/// All commands. The most frequent ones come first.
pub(crate) static COMMANDS: [Spec; 30] = [
    spec("GET", 2, READ, ONE_KEY),
    spec("SET", -3, WRITE, ONE_KEY),
    spec("INCR", 2, WRITE, ONE_KEY),
    spec("INCRBY", 3, WRITE, ONE_KEY),
    spec("DECR", 2, WRITE, ONE_KEY),
    spec("DECRBY", 3, WRITE, ONE_KEY),
    spec("APPEND", 3, WRITE, ONE_KEY),
    spec("DEL", -2, WRITE, ALL_KEYS),
    spec("MGET", -2, READ, ALL_KEYS),
    spec("EXISTS", -2, READ, ALL_KEYS),
    spec("STRLEN", 2, READ, ONE_KEY),
    spec("TYPE", 2, READ, ONE_KEY),
    spec("SCAN", -2, READ, NO_KEYS),
    spec("DBSIZE", 1, READ, NO_KEYS),
    spec("PING", -1, OTHER, NO_KEYS),
    spec("ECHO", 2, OTHER, NO_KEYS),
    spec("QUORATE", -2, OTHER, NO_KEYS),
    spec("HELLO", -1, OTHER, NO_KEYS),
    spec("AUTH", -2, OTHER, NO_KEYS),
    spec("SELECT", 2, OTHER, NO_KEYS),
    spec("CLIENT", -2, OTHER, NO_KEYS),
    spec("COMMAND", -1, OTHER, NO_KEYS),
    spec("CONFIG", -2, OTHER, NO_KEYS),
    spec("INFO", -1, OTHER, NO_KEYS),
    spec("CLUSTER", -2, OTHER, NO_KEYS),
    spec("QUIT", -1, OTHER, NO_KEYS),
    spec("RESET", 1, OTHER, NO_KEYS),
    // These are refused, but their connection has to remember them.
    spec("MULTI", 1, OTHER, NO_KEYS),
    spec("EXEC", 1, OTHER, NO_KEYS),
    spec("DISCARD", 1, OTHER, NO_KEYS),
];

/// A query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Read {
    Get(String),
    GetAll(Vec<String>),
    Exists(Vec<String>),
    Length(String),
    Type(String),
    Scan(Scan),
}

impl Read {
    /// The keys for which the client needs a permission.
    pub(super) fn names(&self) -> Names<'_> {
        match self {
            Self::Get(key) | Self::Length(key) | Self::Type(key) => Names::Prefix(key),
            Self::GetAll(keys) | Self::Exists(keys) => Names::Each(keys),
            Self::Scan(_) => Names::All,
        }
    }
}

/// The arguments of `SCAN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Scan {
    pub(super) cursor: u64,
    pub(super) pattern: Option<String>,
    pub(super) count: u32,
    /// Whether the keys are of the wanted type: all are strings.
    pub(super) strings: bool,
}

/// A parsed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Parsed {
    Write(Command),
    Read(Read),
    /// `DBSIZE`.
    Size,
    /// A command for the connection itself.
    Other,
}

/// Finds the command, and checks the number of its arguments.
pub(super) fn find(words: Words<'_>) -> Result<&'static Spec, Value> {
    let name = words.at(0);
    let Some(spec) = COMMANDS.iter().find(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes())) else {
        return Err(unsupported(name));
    };
    let (given, arity) = (words.len() as i64, spec.arity);
    if given == arity || arity < 0 && given >= -arity { Ok(spec) } else { Err(wrong_number(spec.name)) }
}

pub(super) fn wrong_number(name: &str) -> Value {
    Value::error(format!("wrong number of arguments for '{}' command", name.to_ascii_lowercase()))
}

/// Parses the arguments of a command from [`find`].
pub(super) fn parse(name: &str, words: Words<'_>) -> Result<Parsed, Value> {
    let key = || text(words.at(1));
    let increase =
        |by: i64| -> Result<Parsed, Value> { Ok(Parsed::Write(Command::Increase { key: key()?, by })) };
    match name {
        "GET" => Ok(Parsed::Read(Read::Get(key()?))),
        "SET" => set(words),
        "INCR" => increase(1),
        "DECR" => increase(-1),
        "INCRBY" => increase(number(words.at(2))?),
        "DECRBY" => match number(words.at(2))?.checked_neg() {
            Some(by) => increase(by),
            None => Err(Value::error("decrement would overflow")),
        },
        "APPEND" => Ok(Parsed::Write(Command::Append { key: key()?, text: text(words.at(2))? })),
        "DEL" => Ok(Parsed::Write(Command::Delete { keys: keys(words)? })),
        "MGET" => Ok(Parsed::Read(Read::GetAll(keys(words)?))),
        "EXISTS" => Ok(Parsed::Read(Read::Exists(keys(words)?))),
        "STRLEN" => Ok(Parsed::Read(Read::Length(key()?))),
        "TYPE" => Ok(Parsed::Read(Read::Type(key()?))),
        "SCAN" => scan(words),
        "DBSIZE" => Ok(Parsed::Size),
        _ => Ok(Parsed::Other),
    }
}

/// Converts a word to text, because keys and values are texts.
pub(super) fn text(word: &[u8]) -> Result<String, Value> {
    std::str::from_utf8(word).map(str::to_owned).map_err(|_| {
        Value::error("keys and values must be UTF-8 here; encode binary data as text, for example as Base64")
    })
}

fn keys(words: Words<'_>) -> Result<Vec<String>, Value> {
    let keys = words.skip(1);
    if keys.len() > MAX_KEYS {
        return Err(Value::error(format!("a command takes at most {MAX_KEYS} keys; send several commands")));
    }
    keys.iter().map(text).collect()
}

fn number(word: &[u8]) -> Result<i64, Value> {
    let number = std::str::from_utf8(word).ok().and_then(whole_number);
    number.ok_or_else(|| Value::error("value is not an integer or out of range"))
}

fn syntax_error() -> Value {
    Value::error("syntax error")
}

fn set(words: Words<'_>) -> Result<Parsed, Value> {
    let (key, new) = (text(words.at(1))?, text(words.at(2))?);
    let (mut only_if, mut get) = (Condition::Always, false);
    let mut options = words.skip(3).iter();
    while let Some(option) = options.next() {
        let condition = match &*option.to_ascii_uppercase() {
            b"NX" => Condition::Absent,
            b"XX" => Condition::Present,
            b"IFEQ" => Condition::Equal(text(options.next().ok_or_else(syntax_error)?)?),
            b"GET" => {
                get = true;
                continue;
            }
            b"EX" | b"PX" | b"EXAT" | b"PXAT" | b"KEEPTTL" => {
                return Err(Value::error(
                    "SET with an expiry is not supported: this port cannot set when keys expire",
                ));
            }
            _ => return Err(syntax_error()),
        };
        if only_if != Condition::Always {
            return Err(syntax_error());
        }
        only_if = condition;
    }
    Ok(Parsed::Write(Command::Set { key, text: new, only_if, get }))
}

/// The number of keys that `SCAN` looks at by default, and at most.
const SCAN_COUNTS: (u32, u32) = (10, 1_000);

fn scan(words: Words<'_>) -> Result<Parsed, Value> {
    let cursor = std::str::from_utf8(words.at(1)).ok().and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or_else(|| Value::error("invalid cursor"))?;
    let mut scan = Scan { cursor, pattern: None, count: SCAN_COUNTS.0, strings: true };
    let mut options = words.skip(2).iter();
    while let Some(option) = options.next() {
        let argument = options.next().ok_or_else(syntax_error)?;
        match &*option.to_ascii_uppercase() {
            b"MATCH" => scan.pattern = Some(text(argument)?),
            b"COUNT" => match number(argument)? {
                count if count >= 1 => scan.count = count.min(SCAN_COUNTS.1.into()) as u32,
                _ => return Err(syntax_error()),
            },
            b"TYPE" => scan.strings = argument.eq_ignore_ascii_case(b"string"),
            _ => return Err(syntax_error()),
        }
    }
    Ok(Parsed::Read(Read::Scan(scan)))
}

/// Commands of Redis that have no exact meaning here, with the reason.
const UNSUPPORTED: &[(&str, &[&str])] = &[
    (
        "this port cannot set or show when keys expire",
        &[
            "EXPIRE",
            "EXPIREAT",
            "EXPIRETIME",
            "GETEX",
            "PERSIST",
            "PEXPIRE",
            "PEXPIREAT",
            "PEXPIRETIME",
            "PSETEX",
            "PTTL",
            "SETEX",
            "TTL",
        ],
    ),
    (
        "the server runs no scripts",
        &["EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO", "FCALL", "FUNCTION", "SCRIPT"],
    ),
    (
        "there are no channels; GET /v1/watch on the HTTP port sends the changes of keys",
        &["MONITOR", "PSUBSCRIBE", "PUBLISH", "PUBSUB", "SPUBLISH", "SSUBSCRIBE", "SUBSCRIBE"],
    ),
    ("there are no transactions; use SET with IFEQ", &["UNWATCH", "WATCH"]),
    ("it would block the server; use SCAN", &["KEYS", "RANDOMKEY"]),
    ("it would delete everything at once; use SCAN and DEL", &["FLUSHALL", "FLUSHDB"]),
    (
        "all keys are strings",
        &[
            "BLPOP",
            "BRPOP",
            "HDEL",
            "HGET",
            "HGETALL",
            "HINCRBY",
            "HMGET",
            "HMSET",
            "HSET",
            "LLEN",
            "LPOP",
            "LPUSH",
            "LRANGE",
            "RPOP",
            "RPUSH",
            "SADD",
            "SCARD",
            "SISMEMBER",
            "SMEMBERS",
            "SPOP",
            "SREM",
            "XADD",
            "XRANGE",
            "XREAD",
            "ZADD",
            "ZCARD",
            "ZRANGE",
            "ZREM",
            "ZSCORE",
        ],
    ),
    ("numbers are whole here", &["INCRBYFLOAT"]),
    ("send several SET commands in a pipeline, or a batch to the HTTP port", &["MSET", "MSETNX"]),
    ("use SET with NX or GET", &["GETSET", "SETNX"]),
];

/// Maximum number of characters of an unknown name that an error repeats.
const MAX_NAME: usize = 64;

fn unsupported(name: &[u8]) -> Value {
    let upper = name.to_ascii_uppercase();
    for (reason, names) in UNSUPPORTED {
        if let Some(name) = names.iter().find(|name| name.as_bytes() == upper) {
            return Value::error(format!("{name} is not supported: {reason}"));
        }
    }
    // Before the name is cut, which would disguise a token.
    let name: String = secrets::redact(&String::from_utf8_lossy(name)).chars().take(MAX_NAME).collect();
    Value::error(format!("unknown command '{name}'"))
}
