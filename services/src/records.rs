//! Keys as the lines of an export, and how an import writes them. This module is internal to Quorate.

use std::collections::BTreeSet;
use std::fmt;

use quorate_redis::{self as redis, Bytes, DATABASES, MAX_KEY_BYTES, MAX_VALUE_BYTES, Word};
use quorate_service::codec::{self, CodecError};
use quorate_service::{Millis, Service as _, View};
use serde::{Deserialize, Serialize};

use crate::expiry::{Content, End, Slot};
use crate::keys::{self, Condition, Expiry, Key, Keys, MAX_TTL_MS, Operation, Transaction, Value};
use crate::keyspace::{self, Applied, Store};
use crate::locks::Locks;
use crate::names::{self, DEFAULT_NAME, MAX_NAME_BYTES};
use crate::register::{Data, MAX_TEXT_BYTES};
use crate::strings::{self, Other};
use crate::{kinds, revisions};

/// The first line of an export, with the version of the format.
pub const HEADER: &str = r#"{"quorate_export":1}"#;
/// Maximum number of keys in one [`Import`].
pub const MAX_IMPORTED_KEYS: usize = 1_000;

/// The name of a key, and its kind.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Name {
    /// A counter.
    Counter(String),
    /// A register.
    Register(String),
    /// A key of the Redis port, with its database.
    Redis(u8, Bytes),
}

impl Name {
    /// The name alone.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Counter(name) | Self::Register(name) => name.as_bytes(),
            Self::Redis(_, key) => key,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Counter(name) => write!(f, "counter {name}"),
            Self::Register(name) => write!(f, "register {name}"),
            Self::Redis(database, key) => write!(f, "redis {database} {}", key.escape_ascii()),
        }
    }
}

/// A key with its value. Invariant: a cluster can store it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Line", into = "Line")]
pub struct Record {
    name: Name,
    value: Value,
    ttl_ms: Option<Millis>,
    /// The Unix time from which the TTL counts, if that is not the time of the import.
    as_of_ms: Option<Millis>,
    /// Whether the key is written beside one of the other kind, which has its name.
    is_shared: bool,
    /// Whether the input has named no kind. The key then replaces both, as in the service `kv`.
    is_untyped: bool,
}

/// A [`Record`] in JSON.
#[derive(Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "an object with `key`, `counter`, `register` or `redis`, and `value`"
)]
struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    counter: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    register: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis: Option<Word>,
    #[serde(skip_serializing_if = "Option::is_none")]
    database: Option<u8>,
    value: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    as_of_ms: Option<Millis>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    shared: bool,
    /// `kv list --json` prints it. A key gets a new one when it is written.
    #[serde(default, skip_serializing, rename = "mod_revision")]
    _mod_revision: Option<u64>,
}

impl TryFrom<Line> for Record {
    type Error = String;

    fn try_from(line: Line) -> Result<Self, String> {
        let Line { value, ttl_ms, as_of_ms, shared, .. } = line;
        let record = match (line.key, line.counter, line.register, line.redis, line.database) {
            (Some(name), None, None, None, None) => Self::untyped(name, value, ttl_ms),
            (None, Some(name), None, None, None) => Self::new(Name::Counter(name), value, ttl_ms),
            (None, None, Some(name), None, None) => Self::new(Name::Register(name), value, ttl_ms),
            (None, None, None, Some(key), database) => {
                Self::new(Name::Redis(database.unwrap_or(0), key.0), value, ttl_ms)
            }
            _ => Err("a key has one of `key`, `counter`, `register` and `redis`, and only the last has a `database`"
                .to_owned()),
        };
        Ok(Self { as_of_ms, is_shared: shared, ..record? })
    }
}

impl From<Record> for Line {
    fn from(Record { name, value, ttl_ms, as_of_ms, is_shared, is_untyped }: Record) -> Self {
        let line = Self {
            key: None,
            counter: None,
            register: None,
            redis: None,
            database: None,
            value,
            ttl_ms,
            as_of_ms,
            shared: is_shared,
            _mod_revision: None,
        };
        match name {
            Name::Counter(name) | Name::Register(name) if is_untyped => Self { key: Some(name), ..line },
            Name::Counter(name) => Self { counter: Some(name), ..line },
            Name::Register(name) => Self { register: Some(name), ..line },
            Name::Redis(database, key) => Self { redis: Some(Word(key)), database: Some(database), ..line },
        }
    }
}

/// The last line of an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trailer {
    /// The export is complete.
    End(Summary),
    /// The server could not complete it, for this reason.
    Error(String),
}

/// What an export contains, and what it leaves out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The number of keys.
    pub keys: u64,
    /// The revision of the state.
    #[serde(default)]
    pub revision: u64,
    /// The number of keys that are left out, because they belong to a lease.
    #[serde(default)]
    pub leased: u64,
    /// The other services that have data.
    #[serde(default)]
    pub other_services: BTreeSet<String>,
}

/// The body of `POST /v1/import`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Import {
    /// At most [`MAX_IMPORTED_KEYS`], in the order in which they are written.
    pub keys: Vec<Record>,
    /// Whether existing keys are replaced.
    #[serde(default)]
    pub overwrite: bool,
    /// Whether to change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// The answer to an [`Import`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Imported {
    /// One for each key.
    pub actions: Vec<Action>,
}

/// What an import does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// The name had no key of either kind.
    Create,
    /// It had another value or an expiry, and is overwritten.
    Replace,
    /// It has another value or an expiry, and stays as it is.
    Keep,
    /// It already has this value.
    Same,
    /// Its TTL has ended since the export, so it is not written.
    Expired,
}

/// How a [`Record::command`] writes.
#[derive(Debug, Clone, Copy)]
pub struct Write {
    /// Otherwise it writes only if the key is absent.
    pub overwrites: bool,
    /// Whether it removes the key of the other kind, which needs the permission for that kind.
    pub removes_rival: bool,
}

impl Record {
    /// Checks a key.
    ///
    /// # Errors
    /// Why a cluster cannot store it.
    pub fn new(name: Name, value: Value, ttl_ms: Option<Millis>) -> Result<Self, String> {
        let cause = match (&name, &value) {
            (Name::Counter(name) | Name::Register(name), _) if names::check(name).is_err() => {
                format!("a name has 1 to {MAX_NAME_BYTES} bytes, and no control characters")
            }
            (Name::Redis(DATABASES.., _), _) => {
                format!("the databases are numbered from 0 to {}", DATABASES - 1)
            }
            (Name::Redis(_, key), _) if key.len() > MAX_KEY_BYTES => {
                format!("a key has at most {MAX_KEY_BYTES} bytes")
            }
            (Name::Counter(_), Value::Bytes(_)) => "the value of a counter is a number".to_owned(),
            (Name::Register(_) | Name::Redis(..), Value::Number(_)) => {
                "only a counter has a number as its value; put it in quotes".to_owned()
            }
            (_, Value::Bytes(bytes)) if bytes.len() > MAX_VALUE_BYTES => {
                format!("the value has {} bytes, and may have {MAX_VALUE_BYTES}", bytes.len())
            }
            _ if ttl_ms.is_some_and(|ttl| !(1..=MAX_TTL_MS).contains(&ttl)) => {
                "a TTL is from 1 ms to 3,650 days".to_owned()
            }
            _ => {
                return Ok(Self { name, value, ttl_ms, as_of_ms: None, is_shared: false, is_untyped: false });
            }
        };
        Err(cause)
    }

    /// Like [`Self::new`], for input without kinds. As for the service `kv`, a whole number makes a counter.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn untyped(name: String, value: Value, ttl_ms: Option<Millis>) -> Result<Self, String> {
        let record = match value.whole_number() {
            Some(number) => Self::new(Name::Counter(name), number.into(), ttl_ms),
            None => Self::new(Name::Register(name), value, ttl_ms),
        };
        Ok(Self { is_untyped: true, ..record? })
    }

    /// Whether the input has named no kind for the key.
    pub fn is_untyped(&self) -> bool {
        self.is_untyped
    }

    /// Lets the key be written beside one of the other kind.
    #[must_use]
    pub fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    /// Whether the key is [shared](Self::shared).
    pub fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// The name of the key.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Whether its TTL counts from an earlier time.
    pub fn can_age(&self) -> bool {
        self.as_of_ms.is_some()
    }

    /// Counts the TTL from the Unix time `now`. Returns false if it has ended.
    pub fn age_until(&mut self, now: Millis) -> bool {
        let age = self.as_of_ms.take().map_or(0, |then| now.saturating_sub(then));
        self.ttl_ms = self.ttl_ms.map(|ttl| ttl.saturating_sub(age));
        self.ttl_ms != Some(0)
    }

    /// The name of a counter or a register, unless the key may stand beside one of the other kind in the state
    /// `view`. A name that has both kinds keeps both.
    pub fn exclusive_name(&self, view: &View<'_>) -> Option<&String> {
        let (Name::Counter(name) | Name::Register(name)) = &self.name else { return None };
        let may_share = self.is_shared || name == DEFAULT_NAME || kinds::is_shared(view, name);
        (self.is_untyped || !may_share).then_some(name)
    }

    /// Whether a key of the other kind has the name, and would be in the way.
    pub fn has_rival(&self, view: &View<'_>) -> bool {
        let rival = if matches!(self.name, Name::Counter(_)) { kinds::REGISTERS } else { kinds::COUNTERS };
        self.exclusive_name(view).is_some_and(|name| rival.has(view, name))
    }

    /// What an import does with this key in the state `view`.
    pub fn action(&self, view: &View<'_>, overwrite: bool) -> Action {
        let is_plain = |end: Option<End>| end.is_none() && self.ttl_ms.is_none();
        let is_same = match &self.name {
            Name::Counter(name) => {
                let slot = Slot::<i64>::read(view, name);
                slot.value().map(|number| self.value.as_number() == Some(*number) && is_plain(slot.end()))
            }
            // A counter hides the register.
            Name::Register(_) if self.has_rival(view) => Some(false),
            Name::Register(name) => {
                let slot = Slot::<Data>::read(view, name);
                slot.value().map(|data| self.value.as_bytes() == Some(data.bytes()) && is_plain(slot.end()))
            }
            Name::Redis(database, name) => {
                let name = strings::Name::of(redis::Key { database: *database, name });
                let row = name.read(view);
                row.value()
                    .map(|value| self.value.as_bytes() == Some(&value.into_bytes()) && is_plain(row.end()))
            }
        };
        match is_same {
            None if !self.has_rival(view) => Action::Create,
            Some(true) => Action::Same,
            _ if overwrite => Action::Replace,
            _ => Action::Keep,
        }
    }

    /// The service and the encoded command that write the key.
    pub fn command(&self, write: Write) -> (&'static str, Vec<u8>) {
        let bytes = self.value.as_bytes().unwrap_or_default();
        let is_shared = self.is_shared;
        let (key, rival) = match &self.name {
            Name::Counter(name) => (Key::counter(name), Key::register(name)),
            Name::Register(name) if is_shared || bytes.len() <= MAX_TEXT_BYTES => {
                (Key::register(name), Key::counter(name))
            }
            // Only the Redis port can write a longer register.
            Name::Register(name) => return self.redis_command(0, name.as_bytes(), bytes, write.overwrites),
            Name::Redis(database, key) => return self.redis_command(*database, key, bytes, write.overwrites),
        };
        let key = Key { is_shared, ..key };
        let set =
            Operation::set(key.clone(), self.value.clone(), Expiry { ttl_ms: self.ttl_ms, lease: None });
        let command = if !write.overwrites {
            keys::Command::Transaction(Transaction::new().when(Condition::absent(key)).then(set))
        } else if write.removes_rival {
            keys::Command::Transaction(Transaction::new().then(Operation::delete(rival)).then(set))
        } else {
            set.into()
        };
        (Keys::NAME, codec::encode(&command))
    }

    fn redis_command(
        &self,
        database: u8,
        key: &[u8],
        value: &[u8],
        overwrite: bool,
    ) -> (&'static str, Vec<u8>) {
        let time =
            |ms: Millis| redis::NewTtl::Set(redis::Time { amount: ms.cast_signed(), unit: redis::Unit::Px });
        let only_if = if overwrite { redis::Condition::Always } else { redis::Condition::Absent };
        let ttl = self.ttl_ms.map_or(redis::NewTtl::Remove, time);
        let set = redis::Write::Set { key: key.into(), value: value.into(), only_if, ttl, get: false };
        (
            Store::NAME,
            codec::encode(&keyspace::Command::Call(redis::Call {
                database,
                action: redis::Action::Write(set),
            })),
        )
    }
}

/// Whether the reply to a [`Record::command`] says that the key has existed, so that nothing was written.
pub fn has_kept(service: &str, reply: &[u8]) -> bool {
    match service {
        Keys::NAME => matches!(codec::decode(reply), Ok(keys::Reply::Transacted(done)) if !done.succeeded),
        _ => matches!(codec::decode(reply), Ok(Applied::Reply(redis::Reply::Null))),
    }
}

/// How the rows of the keys with this prefix begin, in each table and database.
pub fn row_prefixes(prefix: &str) -> Vec<Vec<u8>> {
    let mut names =
        vec![(i64::TABLE.prefix(""), prefix.to_owned()), (Data::TABLE.prefix(""), prefix.to_owned())];
    for database in 0..quorate_redis::DATABASES {
        names.push((
            Other::TABLE.prefix(""),
            strings::row_name(redis::Key { database, name: prefix.as_bytes() }),
        ));
    }
    names.into_iter().map(|(table, name)| [table, name.into_bytes()].concat()).collect()
}

/// Turns the rows of a state into records, and sums up what it leaves out.
pub struct Exporter<'a> {
    prefix: &'a [u8],
    key_time: Millis,
    unix_time: Millis,
    /// How the rows of counters, registers and other keys begin.
    tables: [Vec<u8>; 3],
    /// What the rows so far have given.
    pub summary: Summary,
}

impl<'a> Exporter<'a> {
    /// For the keys that begin with `prefix`, in a state with these clocks.
    pub fn new(prefix: &'a [u8], key_time: Millis, unix_time: Millis) -> Self {
        let tables = [i64::TABLE.prefix(""), Data::TABLE.prefix(""), Other::TABLE.prefix("")];
        Self { prefix, key_time, unix_time, tables, summary: Summary::default() }
    }

    /// Returns the record of a service's row, if the export has one for it.
    ///
    /// # Errors
    /// If the row is damaged.
    pub fn record(&mut self, key: &[u8], row: &[u8]) -> Result<Option<Record>, CodecError> {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let (name, (value, extras)) = match self.tables.each_ref().map(|table| key.strip_prefix(&table[..])) {
            [Some(name), ..] => {
                (Name::Counter(text(name)), i64::decode(row).map(|(number, extras)| (number.into(), extras))?)
            }
            [_, Some(name), _] => (
                Name::Register(text(name)),
                Data::decode(row).map(|(data, extras)| (data.bytes().to_vec().into(), extras))?,
            ),
            [.., Some(name @ [database, ..])] => (
                Name::Redis(*database, strings::key_name(name).into()),
                Other::decode(row).map(|(other, extras)| (Value::from(other.0.to_vec()), extras))?,
            ),
            _ => {
                let service =
                    String::from_utf8_lossy(key.split(|byte| *byte == 0).next().unwrap_or_default());
                // Its tables with a single row only record the progress of its housekeeping.
                let is_progress =
                    service == Locks::NAME && key.splitn(3, |byte| *byte == 0).nth(2) == Some(&[]);
                if !is_progress
                    && ![Keys::NAME, Store::NAME, strings::SERVICE, revisions::NAMESPACE].contains(&&*service)
                    && !self.summary.other_services.contains(&*service)
                {
                    self.summary.other_services.insert(service.into_owned());
                }
                return Ok(None);
            }
        };
        let ttl_ms = match extras.end() {
            _ if !name.bytes().starts_with(self.prefix) => return Ok(None),
            None => None,
            Some(End::Lease(_)) => {
                self.summary.leased += 1;
                return Ok(None);
            }
            Some(End::At(deadline) | End::Dated { deadline, .. }) if deadline <= self.key_time => {
                return Ok(None);
            }
            Some(End::At(deadline) | End::Dated { deadline, .. }) => {
                Some(MAX_TTL_MS.min(deadline - self.key_time))
            }
        };
        self.summary.keys += 1;
        let as_of_ms = ttl_ms.map(|_| self.unix_time);
        Ok(Some(Record { name, value, ttl_ms, as_of_ms, is_shared: false, is_untyped: false }))
    }
}
