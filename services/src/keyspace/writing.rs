//! The keys as `apply` sees them.

use quorate_redis::{Database, Deadline, Entry, Expiry, Key, Keyspace, Lookup, Now, Page, Value};
use quorate_service::{Context, Refusal, Tables, Timed as _};

use super::flush::Flush;
use super::meter::Meter;
use super::transaction::Stamped;
use crate::expiry::End;
use crate::revisions;
use crate::strings::{Name, Row};

/// The tables, for one command. After a refusal, the caller must discard its writes.
pub(super) struct Writing<'a, 't, 'c> {
    pub(super) tables: &'a mut Tables<'t>,
    pub(super) context: &'a mut Context<'c>,
    pub(super) meter: &'a mut Meter,
}

impl Writing<'_, '_, '_> {
    fn write(&mut self, row: Row<'_>, value: Option<Value>, end: Option<End>) -> Result<(), Refusal> {
        if let Some(Value::Bytes(bytes)) = &value {
            self.meter.written += bytes.len();
        }
        self.meter.check_write(self.context.max_written())?;
        self.meter.read += row.write(self.tables, self.context, value, end);
        Ok(())
    }

    /// A script logs only its last write to each key. If it removes an absent one, it has set that key first,
    /// and a `WATCH` must notice that.
    pub(super) fn remove_for_script(&mut self, key: Key<'_>) -> Result<(), Refusal> {
        if !self.remove(key)? && revisions::exist(self.tables) {
            let (Name::Named(name) | Name::Other(name)) = Name::of(key);
            revisions::note_removal(self.tables, &name, self.context.revision());
        }
        Ok(())
    }
}

impl Lookup for Writing<'_, '_, '_> {
    type Error = Refusal;

    fn now(&self) -> Now {
        Now { uptime: self.tables.key_time(), unix: self.context.wall_time() }
    }

    fn get(&mut self, key: Key<'_>) -> Result<Option<Entry>, Refusal> {
        self.meter.get(self.tables, key)
    }

    fn scan(
        &mut self,
        database: Database,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, Refusal> {
        self.meter.scan(self.tables, database, prefix, after, limit)
    }

    fn spend(&mut self, steps: usize) -> Result<(), Refusal> {
        self.meter.step(steps)
    }
}

impl Stamped for Writing<'_, '_, '_> {
    fn last_write(&mut self, key: Key<'_>) -> Result<u64, Refusal> {
        self.meter.last_write(self.tables, key)
    }
}

impl Keyspace for Writing<'_, '_, '_> {
    /// A whole number makes a counter. An unchanged value keeps its kind, so that `EXPIRE` moves no key.
    fn put(&mut self, key: Key<'_>, value: Value, expiry: Expiry) -> Result<(), Refusal> {
        let name = Name::of(key);
        let row = self.meter.row(self.tables, &name)?;
        let now = self.now();
        let end = match expiry.deadline(now, None) {
            None => row.end().filter(|_| expiry == Expiry::Keep),
            Some(deadline) if deadline.uptime <= now.uptime => return self.write(row, None, None),
            Some(Deadline { uptime, unix: None }) => Some(End::At(uptime)),
            Some(Deadline { uptime, unix: Some(unix) }) => Some(End::Dated { deadline: uptime, unix }),
        };
        // `SET` replaces both kinds. Otherwise a register that the counter hides would outlast the TTL.
        let sets_ttl = matches!(value, Value::Bytes(_)) && expiry != Expiry::Keep && end.is_some();
        let value = match value.number() {
            Some(number) => {
                row.value().filter(|old| old.number() == Some(number)).unwrap_or(Value::Number(number))
            }
            None => value,
        };
        let row = if sets_ttl && revisions::exist(self.tables) { row.with_hidden(self.tables) } else { row };
        self.write(row, Some(value), end)
    }

    fn remove(&mut self, key: Key<'_>) -> Result<bool, Refusal> {
        let name = Name::of(key);
        let row = self.meter.row(self.tables, &name)?;
        let existed = row.value().is_some();
        self.write(row, None, None).map(|()| existed)
    }

    fn flush(&mut self, database: Option<Database>) -> Result<(), Refusal> {
        let mut rest = Some(Flush::of(database));
        while let Some(flush) = rest {
            rest = flush.page(self)?;
        }
        Ok(())
    }

    /// `INCR` makes a counter, and `APPEND` a register, whatever the value is.
    fn update(
        &mut self,
        key: Key<'_>,
        change: impl FnOnce(Option<Value>) -> Option<Value>,
    ) -> Result<(), Refusal> {
        let name = Name::of(key);
        let row = self.meter.row(self.tables, &name)?;
        let (value, end) = (change(row.value()), row.end());
        if value.is_some() { self.write(row, value, end) } else { Ok(()) }
    }
}
