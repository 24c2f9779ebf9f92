//! What the interpreter needs from the place where the keys are.

use std::borrow::Cow;

use bytes::Bytes;

use crate::time::{Deadline, Expiry, Now};

/// The number of a database.
pub type Database = u8;

/// A key. The interpreter passes only keys within the limits: the database is below
/// [`DATABASES`](crate::DATABASES), and the name has at most [`MAX_KEY_BYTES`](crate::MAX_KEY_BYTES).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key<'a> {
    /// The database that contains the key.
    pub database: Database,
    /// Any bytes, or none.
    pub name: &'a [u8],
}

/// The value of a key. Clients see no difference between a number and its digits.
#[derive(Debug, Clone)]
pub enum Value {
    /// The result of `INCR`, or the value of a counter.
    Number(i64),
    /// Any bytes, which may be digits too.
    Bytes(Bytes),
}

impl Value {
    /// The number that the value is or spells, if any.
    pub fn number(&self) -> Option<i64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Bytes(bytes) => whole_number(bytes),
        }
    }

    /// The bytes that clients see.
    pub fn bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Number(number) => Cow::Owned(number.to_string().into_bytes()),
            Self::Bytes(bytes) => Cow::Borrowed(bytes),
        }
    }

    /// Like [`Self::bytes`], without a copy.
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Number(number) => number.to_string().into(),
            Self::Bytes(bytes) => bytes,
        }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Value {}

/// A key that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// At most [`MAX_VALUE_BYTES`](crate::MAX_VALUE_BYTES).
    pub value: Value,
    /// `None` if the key does not expire.
    pub deadline: Option<Deadline>,
}

/// A part of the keys of a database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// The names. There may be none, although more pages follow.
    pub keys: Vec<Bytes>,
    /// What to pass as `after` for the next page; `None` on the last page.
    pub next: Option<Bytes>,
}

/// Keys that can be read. A key that has expired is absent.
///
/// The methods take `&mut self`, so that an implementation can record or limit what is read.
pub trait Lookup {
    /// Ends a call at once, for example at a limit. The caller must discard the call's writes.
    type Error;

    /// The current time. It must not change during a call.
    fn now(&self) -> Now;

    /// Returns a key, or `None` if it is absent.
    fn get(&mut self, key: Key<'_>) -> Result<Option<Entry>, Self::Error>;

    /// Lists the keys that begin with `prefix`, and come after the key `after`. Visits at most `limit`
    /// keys, and at least one if there is one.
    fn scan(
        &mut self,
        database: Database,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, Self::Error>;

    /// Reports work that the size of the keys and values does not show: the matching of a pattern, or
    /// arithmetic on very long numbers. A step takes a few nanoseconds.
    fn spend(&mut self, _steps: usize) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// Keys that can be changed.
pub trait Keyspace: Lookup {
    /// Creates or replaces a key. [`Expiry::deadline`] gives its deadline.
    fn put(&mut self, key: Key<'_>, value: Value, expiry: Expiry) -> Result<(), Self::Error>;

    /// Removes a key. Returns whether it existed.
    fn remove(&mut self, key: Key<'_>) -> Result<bool, Self::Error>;

    /// Removes all keys of a database, or of all databases.
    fn flush(&mut self, database: Option<Database>) -> Result<(), Self::Error>;

    /// Replaces the value of a key by what `change` makes of it, and keeps the deadline. If `change`
    /// returns `None`, nothing is written. `INCR` uses this, so it pays to do it in one lookup.
    fn update(
        &mut self,
        key: Key<'_>,
        change: impl FnOnce(Option<Value>) -> Option<Value>,
    ) -> Result<(), Self::Error> {
        match change(self.get(key)?.map(|entry| entry.value)) {
            Some(value) => self.put(key, value, Expiry::Keep),
            None => Ok(()),
        }
    }
}

/// Returns the number that `text` spells, if it is written as Redis writes numbers: without a plus
/// sign and without superfluous zeros.
pub fn whole_number(text: &[u8]) -> Option<i64> {
    match text {
        // The longest number has 19 digits and a sign.
        b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] if text.len() <= 20 => {
            std::str::from_utf8(text).ok()?.parse().ok()
        }
        _ => None,
    }
}
