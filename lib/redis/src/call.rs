//! Parsed commands.
//!
//! The log stores these types by position: append new variants, and never change the fields of an
//! existing one.

use std::ops::Deref;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use crate::keyspace::Database;
use crate::limits::{check_count, check_database, check_key, check_value};
use crate::reply::Reply;
use crate::time::{Time, Unit};
use crate::{glob, readable};

/// A value or a pattern: any bytes. JSON shows them as [text](crate::readable) if it can.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Word(#[serde(with = "crate::readable")] pub Bytes);

impl Deref for Word {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for Word {
    fn from(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

/// Like a [`Word`], for the name of a key. Most names are short, and need no allocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyName(SmallVec<[u8; 32]>);

impl Serialize for KeyName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        readable::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for KeyName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        readable::deserialize_with(deserializer, |bytes| bytes.into())
    }
}

impl Deref for KeyName {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for KeyName {
    fn from(bytes: &[u8]) -> Self {
        Self(SmallVec::from_slice(bytes))
    }
}

/// A command that reads or changes keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Call {
    /// The database that the client has selected.
    pub database: Database,
    /// What the command does there.
    pub action: Action,
}

// A call is moved often, and a larger one would take a call of `memcpy` each time.
const _: () = assert!(size_of::<Call>() <= 128);

/// What a [`Call`] does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// It changes nothing.
    Read(Read),
    /// It may change keys.
    Write(Write),
}

/// A command that changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[expect(missing_docs, reason = "the fields are the arguments of the Redis command")]
pub enum Read {
    /// `GET`.
    Get { key: KeyName },
    /// `MGET`.
    GetAll { keys: Vec<KeyName> },
    /// `GETRANGE` and `SUBSTR`.
    GetRange { key: KeyName, start: i64, end: i64 },
    /// `STRLEN`.
    Length { key: KeyName },
    /// `DIGEST`.
    Digest { key: KeyName },
    /// `EXISTS` and `TOUCH`.
    Exists { keys: Vec<KeyName> },
    /// `TYPE`.
    Type { key: KeyName },
    /// `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
    Ttl { key: KeyName, unit: Unit },
    /// `KEYS`.
    Keys { pattern: Word },
    /// `SCAN`. The interpreter has no cursors, and returns all keys at once. See
    /// [`scan_page`](crate::scan_page).
    Scan(Scan),
    /// `RANDOMKEY`.
    RandomKey,
    /// `DBSIZE`. The interpreter lists the keys to count them.
    Size,
    /// `TIME`.
    Time,
}

/// A command that may change keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[expect(missing_docs, reason = "the fields are the arguments of the Redis command")]
pub enum Write {
    /// `INCR`, `INCRBY`, `DECR` and `DECRBY`.
    Increase { key: KeyName, by: i64 },
    /// `INCRBYFLOAT`. `by` is the client's text.
    IncreaseFloat { key: KeyName, by: Word },
    /// `SET` and `GETSET`. With `get`, the reply is the previous value.
    Set { key: KeyName, value: Word, only_if: Condition, ttl: NewTtl, get: bool },
    /// `SETEX` and `PSETEX`.
    SetExpiring { key: KeyName, value: Word, time: Time },
    /// `MSET`; with `only_new`, `MSETNX` and `SETNX`.
    SetAll { pairs: Vec<(KeyName, Word)>, only_new: bool },
    /// `SETRANGE`.
    SetRange { key: KeyName, offset: u64, value: Word },
    /// `APPEND`.
    Append { key: KeyName, value: Word },
    /// `GETDEL`.
    GetDelete { key: KeyName },
    /// `GETEX`.
    GetExpire { key: KeyName, ttl: NewTtl },
    /// `DEL` and `UNLINK`.
    Delete { keys: Vec<KeyName> },
    /// `DELEX` and `DELIFEQ`.
    DeleteIf { key: KeyName, only_if: Condition },
    /// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
    Expire { key: KeyName, time: Time, only_if: ExpireIf },
    /// `PERSIST`.
    Persist { key: KeyName },
    /// `RENAME`; without `replace`, `RENAMENX`.
    Rename { key: KeyName, to: KeyName, replace: bool },
    /// `COPY`. `database` is that of the copy.
    Copy { key: KeyName, to: KeyName, database: Database, replace: bool },
    /// `MOVE`.
    Move { key: KeyName, database: Database },
    /// `FLUSHDB`; with `all`, `FLUSHALL`.
    Flush { all: bool },
}

/// The condition of `SET` or `DELEX`. Its operand is boxed, to keep a [`Call`] small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// No condition.
    Always,
    /// `NX`: the key is absent.
    Absent,
    /// `XX`: the key exists.
    Present,
    /// `IFEQ`: the key has this value.
    Equal(Box<Word>),
    /// `IFNE`: the key is absent, or has another value.
    NotEqual(Box<Word>),
    /// `IFDEQ`: the value has this digest.
    DigestEqual(Box<Word>),
    /// `IFDNE`: the key is absent, or its value has another digest.
    DigestNotEqual(Box<Word>),
}

/// What `SET` or `GETEX` does to the deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NewTtl {
    /// The deadline stays.
    Keep,
    /// The key no longer expires.
    Remove,
    /// The key expires at this time, which must be positive.
    Set(Time),
    /// The time is not a number. `GETEX` reports that only if the key exists.
    NotANumber,
}

/// The condition of `EXPIRE`. A key without a deadline counts as expiring last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExpireIf {
    /// No condition.
    Always,
    /// `NX`: the key has no deadline.
    Persistent,
    /// `XX`: the key has a deadline.
    Expiring,
    /// `GT`: the new deadline is later.
    Later,
    /// `LT`: the new deadline is earlier.
    Earlier,
    /// `XX` with `LT`.
    ExpiringAndEarlier,
}

/// The arguments of `SCAN`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scan {
    /// 0 begins a scan.
    pub cursor: u64,
    /// `*` if the client gave none.
    pub pattern: Word,
    /// The number of keys to visit.
    pub count: u32,
    /// Whether the client wants strings. There are no other keys.
    pub strings: bool,
}

/// Keys that a call uses, and for which its client needs a permission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access<'a> {
    /// The database of the keys.
    pub database: Database,
    /// The keys.
    pub target: Target<'a>,
    /// Whether the call may change the keys. It may read them in any case.
    pub writes: bool,
}

/// The keys of an [`Access`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target<'a> {
    /// One key. It may be longer than a key can be.
    Key(&'a [u8]),
    /// All keys that begin with these bytes.
    Prefix(Vec<u8>),
}

impl Call {
    /// Whether the call may change keys.
    pub fn writes(&self) -> bool {
        matches!(self.action, Action::Write(_))
    }

    /// Calls `visit` for all keys that the call uses.
    pub fn visit_accesses<'a>(&'a self, mut visit: impl FnMut(Access<'a>)) {
        let here = self.database;
        let mut access = |database, target, writes| visit(Access { database, target, writes });
        match &self.action {
            Action::Read(read) => read.visit_targets(|target| access(here, target, false)),
            Action::Write(write) => match write {
                Write::Increase { key, .. }
                | Write::IncreaseFloat { key, .. }
                | Write::Set { key, .. }
                | Write::SetExpiring { key, .. }
                | Write::SetRange { key, .. }
                | Write::Append { key, .. }
                | Write::GetDelete { key }
                | Write::GetExpire { key, .. }
                | Write::DeleteIf { key, .. }
                | Write::Expire { key, .. }
                | Write::Persist { key } => access(here, Target::Key(key), true),
                Write::SetAll { pairs, .. } => {
                    pairs.iter().for_each(|(key, _)| access(here, Target::Key(key), true));
                }
                Write::Delete { keys } => keys.iter().for_each(|key| access(here, Target::Key(key), true)),
                Write::Rename { key, to, .. } => {
                    access(here, Target::Key(key), true);
                    access(here, Target::Key(to), true);
                }
                Write::Copy { key, to, database, .. } => {
                    access(here, Target::Key(key), false);
                    access(*database, Target::Key(to), true);
                }
                Write::Move { key, database } => {
                    access(here, Target::Key(key), true);
                    access(*database, Target::Key(key), true);
                }
                Write::Flush { .. } => access(here, Target::Prefix(Vec::new()), true),
            },
        }
    }

    /// Checks the limits that do not depend on the state. The parser and the interpreter both do this.
    pub fn check(&self) -> Result<(), Reply> {
        check_database(self.database)?;
        match &self.action {
            Action::Read(read) => read.check(),
            Action::Write(write) => write.check(),
        }
    }
}

impl Read {
    fn visit_targets<'a>(&'a self, mut visit: impl FnMut(Target<'a>)) {
        match self {
            Self::Get { key }
            | Self::GetRange { key, .. }
            | Self::Length { key }
            | Self::Digest { key }
            | Self::Type { key }
            | Self::Ttl { key, .. } => visit(Target::Key(key)),
            Self::GetAll { keys } | Self::Exists { keys } => {
                keys.iter().for_each(|key| visit(Target::Key(key)))
            }
            Self::Keys { pattern } | Self::Scan(Scan { pattern, .. }) => {
                visit(Target::Prefix(glob::prefix(pattern)));
            }
            Self::RandomKey | Self::Size => visit(Target::Prefix(Vec::new())),
            Self::Time => {}
        }
    }

    pub(crate) fn check(&self) -> Result<(), Reply> {
        match self {
            Self::GetAll { keys } | Self::Exists { keys } => check_count(keys.len()),
            Self::Keys { pattern } | Self::Scan(Scan { pattern, .. }) => glob::check(pattern),
            _ => Ok(()),
        }
    }
}

impl Write {
    fn check(&self) -> Result<(), Reply> {
        let check_pair = |key: &KeyName, value: &Word| check_key(key).and_then(|()| check_value(value.len()));
        match self {
            Self::Increase { key, .. } | Self::IncreaseFloat { key, .. } => check_key(key),
            Self::Set { key, value, .. }
            | Self::SetExpiring { key, value, .. }
            | Self::SetRange { key, value, .. }
            | Self::Append { key, value } => check_pair(key, value),
            Self::SetAll { pairs, .. } => {
                check_count(pairs.len())?;
                pairs.iter().try_for_each(|(key, value)| check_pair(key, value))
            }
            Self::Delete { keys } => check_count(keys.len()),
            Self::Rename { to, .. } => check_key(to),
            Self::Copy { to, database, .. } => check_database(*database).and_then(|()| check_key(to)),
            Self::Move { database, .. } => check_database(*database),
            // These create no key.
            Self::GetDelete { .. }
            | Self::GetExpire { .. }
            | Self::DeleteIf { .. }
            | Self::Expire { .. }
            | Self::Persist { .. }
            | Self::Flush { .. } => Ok(()),
        }
    }
}
