//! Typed, ordered tables, stored as rows of bytes.
//!
//! A [`Table`] is only a name with the types of its keys and values, so a service declares it as a constant.
//! Keys are encoded so that their bytes sort like their values, and a range of keys is a range of rows. For
//! example, a table with the key `(desk, number)` has the tickets of each desk together, in the order of
//! their numbers.
//!
//! A service accesses its own namespace: the key of a row is `service 0x00 table 0x00 key`.
//! The trait [`Rows`] hides how the rows are stored.
//!
//! Reads do not return storage errors, so services need not handle them. If a row cannot be read,
//! the tables record [`Damage`], and the read returns `None`. After each apply or query, the caller
//! checks for damage and discards the result; in a call with a limit, the read unwinds instead. So a damaged replica never acknowledges anything.

mod allowance;
#[doc(hidden)]
pub mod draft;
mod extended;
mod key;
mod mem_rows;
mod rows;
mod timed;

use std::cell::{RefCell, RefMut};
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, ControlFlow};

use allowance::Allowance;
#[doc(hidden)]
pub use extended::Extended;
pub use key::Key;
pub use mem_rows::MemRows;
#[doc(hidden)]
pub use rows::STORED_ROW_STEPS;
pub use rows::{EachRow, Rows, Scratch, row_hash};
use serde::Serialize;
use serde::de::DeserializeOwned;
pub use timed::Timed;
#[doc(hidden)]
pub use timed::{Basis, PrimaryClocks, Waits};

use crate::codec::{self, CodecError};
use crate::context::Millis;

/// The name and types of one table: `const COUNTERS: Table<String, i64> = Table::new("counters")`.
#[derive(Debug)]
pub struct Table<K, V> {
    /// The service that owns the table, if it is not the service that uses it.
    owner: Option<&'static str>,
    name: &'static str,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Table<K, V> {
    /// Declares a table. The name must be unique within the service, and must not contain a zero
    /// byte.
    pub const fn new(name: &'static str) -> Self {
        Self { owner: None, name, types: PhantomData }
    }

    /// Declares a table of the service `owner`, which other services can use too. Only for services
    /// that ship together, because they must agree on the rules for its rows.
    #[doc(hidden)]
    pub const fn of(owner: &'static str, name: &'static str) -> Self {
        Self { owner: Some(owner), name, types: PhantomData }
    }

    /// The bytes with which all rows of the table begin, for a service with the namespace `own`.
    #[doc(hidden)]
    pub fn prefix(&self, own: &'static str) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(32);
        prefix_into(self.namespace(own), self.name, &mut prefix);
        prefix
    }

    /// The namespace of the table's rows, for a service with the namespace `own`.
    fn namespace(&self, own: &'static str) -> &'static str {
        self.owner.unwrap_or(own)
    }
}

/// Rows that are damaged or inconsistent. The server must stop, unless a user's service is the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// A row cannot be read.
    #[error("row {row} cannot be read: {cause}")]
    Row {
        /// The escaped key of the row.
        row: String,
        /// The error of the store.
        cause: String,
    },
    /// A row does not have the type of its table.
    #[error("row {row} cannot be read: {cause}")]
    Undecodable {
        /// The service that owns the table.
        service: &'static str,
        /// The name of the table.
        table: &'static str,
        /// The escaped key of the row.
        row: String,
        /// The error of the codec.
        cause: String,
    },
    /// A stored count would become negative.
    #[error("the tables of {service} are inconsistent: {count} is {value} and would become negative")]
    Count {
        /// The service that owns the tables.
        service: &'static str,
        /// A description of the count.
        count: &'static str,
        /// The stored value.
        value: u64,
    },
    /// A rule about related rows does not hold.
    #[error("the tables of {service} are inconsistent: {rule} does not hold")]
    Rule {
        /// The service that owns the tables.
        service: &'static str,
        /// The rule.
        rule: &'static str,
    },
}

impl Damage {
    /// The row with this key cannot be read or written.
    #[doc(hidden)]
    pub fn row(key: &[u8], cause: impl ToString) -> Self {
        Self::Row { row: key.escape_ascii().to_string(), cause: cause.to_string() }
    }
}

/// A read-only view of one service's tables at one revision.
pub struct View<'a> {
    rows: &'a dyn Rows,
    scratch: &'a Scratch,
    scope: Scope,
    uptime: Millis,
    basis: Basis,
    primary: PrimaryClocks,
    waits: RefCell<Waits>,
}

/// The tables of one service, for `apply` and `tick`.
pub struct Tables<'a> {
    rows: &'a mut dyn Rows,
    scratch: &'a Scratch,
    scope: Scope,
    uptime: Millis,
    basis: Basis,
}

/// The namespace, the first damage found, and the work that is left.
struct Scope {
    namespace: &'static str,
    damage: RefCell<Option<Damage>>,
    allowance: Allowance,
}

impl Scope {
    fn new(namespace: &'static str) -> Self {
        Self { namespace, damage: RefCell::new(None), allowance: Allowance::default() }
    }

    fn note(&self, row: &[u8], cause: impl ToString) {
        self.note_damage(Damage::row(row, cause));
    }

    #[cold]
    fn note_undecodable<K, V>(&self, table: &Table<K, V>, row: &[u8], cause: impl ToString) {
        self.note_damage(Damage::Undecodable {
            service: table.namespace(self.namespace),
            table: table.name,
            row: row.escape_ascii().to_string(),
            cause: cause.to_string(),
        });
    }

    /// Records damage. Keeps the first one.
    fn note_damage(&self, damage: Damage) {
        self.allowance.fail(&damage);
        self.damage.borrow_mut().get_or_insert(damage);
    }

    fn get<K: Key, V, R>(
        &self,
        rows: &dyn Rows,
        scratch: &Scratch,
        table: &Table<K, V>,
        key: &K,
        decode: impl Fn(&[u8]) -> Result<R, CodecError>,
    ) -> Option<R> {
        let mut buffer = scratch.key.borrow_mut();
        let row = buffer.row(table.namespace(self.namespace), table.name, key);
        let value = rows.get(row).map_err(|e| self.note(row, e)).ok().flatten();
        self.allowance.read(value.as_ref().map_or(0, |value| value.len()));
        decode(&value?).map_err(|e| self.note_undecodable(table, row, e)).ok()
    }

    fn range<K: Key, V, R>(
        &self,
        rows: &dyn Rows,
        table: &Table<K, V>,
        bounds: (Bound<&K>, Bound<&K>),
        mut decode: impl FnMut(&[u8]) -> Result<R, CodecError>,
        mut each: impl FnMut(K, R) -> ControlFlow<()>,
    ) {
        let prefix = table.prefix(self.namespace);
        let row = |key: &K| {
            let mut row = prefix.clone();
            key.encode_into(&mut row);
            row
        };
        let from = match bounds.0 {
            Bound::Included(key) => Bound::Included(row(key)),
            Bound::Excluded(key) => Bound::Excluded(row(key)),
            Bound::Unbounded => Bound::Included(prefix.clone()),
        };
        let to = match bounds.1 {
            Bound::Included(key) => Bound::Included(row(key)),
            Bound::Excluded(key) => Bound::Excluded(row(key)),
            Bound::Unbounded => Bound::Excluded(end_of(&prefix)),
        };
        self.allowance.seek();
        let scanned = rows.scan_past_removed(as_slice(&from), as_slice(&to), &mut |row, value| {
            self.allowance.read(value.len());
            let key = K::decode(&row[prefix.len()..]);
            match (key, decode(value)) {
                (Some(key), Ok(value)) => each(key, value),
                (None, _) => {
                    self.note_undecodable(table, row, "its key does not decode");
                    ControlFlow::Break(())
                }
                (_, Err(e)) => {
                    self.note_undecodable(table, row, e);
                    ControlFlow::Break(())
                }
            }
        });
        match scanned {
            Ok(steps) => self.allowance.spend(steps),
            Err(e) => self.note(&prefix, e),
        }
    }
}

impl<'a> View<'a> {
    /// Creates a view of the tables in `namespace`.
    pub fn new(rows: &'a dyn Rows, scratch: &'a Scratch, namespace: &'static str) -> Self {
        let (scope, waits) = (Scope::new(namespace), RefCell::default());
        Self {
            rows,
            scratch,
            scope,
            uptime: 0,
            basis: Basis::default(),
            primary: PrimaryClocks::default(),
            waits,
        }
    }

    /// Returns the value at `key`, or `None` if there is no row.
    pub fn get<K: Key, V: DeserializeOwned>(&self, table: &Table<K, V>, key: &K) -> Option<V> {
        self.scope.get(self.rows, self.scratch, table, key, decode::<V>)
    }

    /// Calls `each` for the rows within `bounds`, in key order, until it breaks.
    pub fn range<K: Key, V: DeserializeOwned>(
        &self,
        table: &Table<K, V>,
        bounds: (Bound<&K>, Bound<&K>),
        each: impl FnMut(K, V) -> ControlFlow<()>,
    ) {
        self.scope.range(self.rows, table, bounds, decode::<V>, each);
    }

    /// Makes reads unwind with [`Runaway`](crate::Runaway) once they have done this much work, and with any [`Damage`].
    #[doc(hidden)]
    pub fn limit_work(&self, work: u64) {
        self.scope.allowance.limit(work);
    }

    /// Unwinds again if the service has caught the unwinding of [`Self::limit_work`].
    #[doc(hidden)]
    pub fn resume_failure(&self) {
        self.scope.allowance.spend(0);
    }

    /// The damage that a read found, if any. All results of this view are then invalid.
    pub fn damage(self) -> Option<Damage> {
        self.scope.damage.into_inner()
    }
}

impl<'a> Tables<'a> {
    /// Opens the tables in `namespace`.
    pub fn new(rows: &'a mut dyn Rows, scratch: &'a Scratch, namespace: &'static str) -> Self {
        Self { rows, scratch, scope: Scope::new(namespace), uptime: 0, basis: Basis::default() }
    }

    /// Returns the value at `key`, or `None` if there is no row.
    pub fn get<K: Key, V: DeserializeOwned>(&self, table: &Table<K, V>, key: &K) -> Option<V> {
        self.scope.get(self.rows, self.scratch, table, key, decode::<V>)
    }

    /// Calls `each` for the rows within `bounds`, in key order, until it breaks.
    pub fn range<K: Key, V: DeserializeOwned>(
        &self,
        table: &Table<K, V>,
        bounds: (Bound<&K>, Bound<&K>),
        each: impl FnMut(K, V) -> ControlFlow<()>,
    ) {
        self.scope.range(self.rows, table, bounds, decode::<V>, each);
    }

    /// Sets the value at `key`.
    pub fn put<K: Key, V: Serialize>(&mut self, table: &Table<K, V>, key: &K, value: &V) {
        let value = self.scratch.encode(value);
        self.write(table, key, value.len(), |rows, row| rows.put(row, &value));
    }

    /// Sets the value at a key that has never had a row. This is faster than [`Self::put`], because
    /// it looks nothing up. If a row existed, the state hash would become wrong, and debug builds
    /// panic. So it is hidden, and used only for keys with numbers that are never reused.
    #[doc(hidden)]
    pub fn put_new<K: Key, V: Serialize>(&mut self, table: &Table<K, V>, key: &K, value: &V) {
        self.put_new_as(table, key, value);
    }

    /// Like [`Self::put_new`], for any value that has the same encoding as `V`.
    #[doc(hidden)]
    pub fn put_new_as<K: Key, V>(&mut self, table: &Table<K, V>, key: &K, value: &impl Serialize) {
        let value = self.scratch.encode(value);
        self.write(table, key, value.len(), |rows, row| {
            rows.put_new(row, &value);
            Ok(())
        });
    }

    /// Removes the row at `key`, if there is one.
    pub fn remove<K: Key, V>(&mut self, table: &Table<K, V>, key: &K) {
        self.write(table, key, 0, |rows, row| rows.remove(row));
    }

    fn write<K: Key, V>(
        &mut self,
        table: &Table<K, V>,
        key: &K,
        value_bytes: usize,
        write: impl FnOnce(&mut dyn Rows, &[u8]) -> io::Result<()>,
    ) {
        let mut buffer = self.scratch.key.borrow_mut();
        let row = buffer.row(table.namespace(self.scope.namespace), table.name, key);
        self.scope.allowance.write(row.len() + value_bytes);
        if let Err(e) = write(self.rows, row) {
            self.scope.note(row, e);
        }
    }

    /// Checks a rule that must always hold, whatever clients send, such as "every session has a
    /// row". If it does not hold, the call fails as after a panic.
    pub fn check(&self, holds: bool, rule: &'static str) {
        if !holds {
            self.scope.note_damage(Damage::Rule { service: self.scope.namespace, rule });
        }
    }

    /// Subtracts `by` from a count that the service stores. If the count would become negative, the
    /// rows are inconsistent: the count stays unchanged, and the call fails as after a panic.
    pub fn count_down<N>(&self, name: &'static str, count: &mut N, by: N)
    where
        N: Copy + Into<u64> + TryFrom<u64>,
    {
        let value = (*count).into();
        match value.checked_sub(by.into()).and_then(|left| N::try_from(left).ok()) {
            Some(left) => *count = left,
            None => {
                self.scope.note_damage(Damage::Count { service: self.scope.namespace, count: name, value });
            }
        }
    }

    /// Makes reads and writes unwind with [`Runaway`](crate::Runaway) once they have done this much work, and with any [`Damage`].
    #[doc(hidden)]
    pub fn limit_work(&self, work: u64) {
        self.scope.allowance.limit(work);
    }

    /// Unwinds again if the service has caught the unwinding of [`Self::limit_work`].
    #[doc(hidden)]
    pub fn resume_failure(&self) {
        self.scope.allowance.spend(0);
    }

    /// Encodes `value` into a reused buffer.
    #[doc(hidden)]
    pub fn encode(&self, value: &impl Serialize) -> RefMut<'_, Vec<u8>> {
        self.scratch.encode(value)
    }

    /// The damage that a read or write found, if any. All results of these tables are then invalid.
    pub fn damage(self) -> Option<Damage> {
        self.scope.damage.into_inner()
    }
}

/// Read access to tables. Use it for functions that both `apply` and `query` of a service call.
pub trait Readable {
    /// Returns the value at `key`, or `None` if there is no row.
    fn get<K: Key, V: DeserializeOwned>(&self, table: &Table<K, V>, key: &K) -> Option<V>;

    /// Calls `each` for the rows within `bounds`, in key order, until it breaks.
    fn range<K: Key, V: DeserializeOwned>(
        &self,
        table: &Table<K, V>,
        bounds: (Bound<&K>, Bound<&K>),
        each: impl FnMut(K, V) -> ControlFlow<()>,
    );
}

macro_rules! readable {
    ($($what:ty),*) => {$(
        impl Readable for $what {
            fn get<K: Key, V: DeserializeOwned>(&self, table: &Table<K, V>, key: &K) -> Option<V> {
                self.get(table, key)
            }

            fn range<K: Key, V: DeserializeOwned>(
                &self,
                table: &Table<K, V>,
                bounds: (Bound<&K>, Bound<&K>),
                each: impl FnMut(K, V) -> ControlFlow<()>,
            ) {
                self.range(table, bounds, each);
            }
        }
    )*};
}

readable!(View<'_>, Tables<'_>);

fn decode<V: DeserializeOwned>(record: &[u8]) -> Result<V, CodecError> {
    codec::decode(record)
}

fn prefix_into(namespace: &str, table: &str, out: &mut Vec<u8>) {
    out.clear();
    out.extend_from_slice(namespace.as_bytes());
    out.push(0);
    out.extend_from_slice(table.as_bytes());
    out.push(0);
}

/// The first key after all that start with `prefix`. A prefix ends in the separator 0x00, never
/// 0xff.
#[doc(hidden)]
pub fn end_of(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

fn as_slice(bound: &Bound<Vec<u8>>) -> Bound<&[u8]> {
    match bound {
        Bound::Included(key) => Bound::Included(key),
        Bound::Excluded(key) => Bound::Excluded(key),
        Bound::Unbounded => Bound::Unbounded,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_that_would_become_negative_is_damage() {
        let (mut rows, scratch) = (MemRows::default(), Scratch::default());
        let tables = Tables::new(&mut rows, &scratch, "chat");
        let mut accounts = 2u32;
        tables.count_down("the number of accounts", &mut accounts, 2);
        assert_eq!(accounts, 0);
        tables.count_down("the number of accounts", &mut accounts, 1);
        assert_eq!(accounts, 0);
        let damage = tables.damage().expect("the damage was not recorded").to_string();
        assert!(damage.contains("tables of chat are inconsistent: the number of accounts is 0"), "{damage}");
        let tables = Tables::new(&mut rows, &scratch, "chat");
        tables.check(true, "every login has an account");
        tables.check(false, "every device has an account");
        let damage = tables.damage().expect("the damage was not recorded").to_string();
        assert!(damage.ends_with("every device has an account does not hold"), "{damage}");
    }
}
