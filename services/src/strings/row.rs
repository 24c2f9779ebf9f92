//! Reads and writes one key.

use quorate_redis::{Bytes, Key, Value};
use quorate_service::{Context, Extended, Tables};

use super::other::{self, Other};
use crate::expiry::{End, Slot};
use crate::register::Data;
use crate::{names, revisions};

/// The name of a key's row.
pub(crate) enum Name {
    /// That of a counter or register.
    Named(String),
    Other(String),
}

impl Name {
    pub(crate) fn of(key: Key<'_>) -> Self {
        match str::from_utf8(key.name) {
            Ok(name) if key.database == 0 && names::check(name).is_ok() => Self::Named(name.to_owned()),
            _ => Self::Other(other::row_name(key)),
        }
    }

    pub(crate) fn read(&self, tables: &impl Extended) -> Row<'_> {
        match self {
            Self::Named(name) => Row::Named(Named::read(tables, name)),
            Self::Other(name) => Row::Other(Slot::read(tables, name)),
        }
    }

    /// A revision after which nobody has written the key that was read as `row`. If the key is absent, that
    /// leaves out its removal.
    pub(crate) fn last_write(&self, tables: &impl Extended, row: &Row<'_>) -> u64 {
        let (live, stored) = match row {
            Row::Named(Named { counter, register, .. }) => {
                let [live, stored] =
                    register.as_ref().map_or([0; 2], |it| [it.revision(), it.row_revision()]);
                (live.max(counter.revision()), stored.max(counter.row_revision()))
            }
            Row::Other(slot) => (slot.revision(), slot.row_revision()),
        };
        let (Self::Named(name) | Self::Other(name)) = self;
        if live > 0 { stored } else { stored.max(revisions::last_removed(tables, name)) }
    }
}

/// A key that was read.
pub(crate) enum Row<'a> {
    Named(Named<'a>),
    Other(Slot<'a, Other>),
}

impl Row<'_> {
    /// `None` if the key is absent. Only a counter has a [`Value::Number`].
    pub(crate) fn value(&self) -> Option<Value> {
        match self {
            Self::Named(named) => named.value(),
            Self::Other(slot) => slot.value().map(|other| Value::Bytes(other.0.clone())),
        }
    }

    pub(crate) fn end(&self) -> Option<End> {
        match self {
            Self::Named(named) => named.end(),
            Self::Other(slot) => slot.end(),
        }
    }

    /// How many bytes were read.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Named(named) => named.register.as_ref().map_or(0, Slot::size),
            Self::Other(slot) => slot.size(),
        }
    }

    /// Lets the next write also remove a register that the counter hides.
    pub(crate) fn with_hidden(mut self, tables: &impl Extended) -> Self {
        if let Self::Named(Named { name, register: register @ None, .. }) = &mut self {
            *register = Some(Slot::read(tables, name));
        }
        self
    }

    /// As [`Named::write`].
    pub(crate) fn write(
        self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        value: Option<Value>,
        end: Option<End>,
    ) -> usize {
        match self {
            Self::Named(named) => named.write(tables, context, value, end),
            Self::Other(slot) => {
                slot.write(tables, context, value.map(|value| Other(value.into_bytes())).as_ref(), end);
                0
            }
        }
    }
}

/// The counter and the register with one name.
pub(crate) struct Named<'a> {
    name: &'a String,
    counter: Slot<'a, i64>,
    /// Only read if there is no counter.
    register: Option<Slot<'a, Data>>,
}

impl<'a> Named<'a> {
    pub(crate) fn read(tables: &impl Extended, name: &'a String) -> Self {
        let counter = Slot::<i64>::read(tables, name);
        let register = counter.value().is_none().then(|| Slot::read(tables, name));
        Self { name, counter, register }
    }

    /// `None` if the key is absent.
    pub(crate) fn value(&self) -> Option<Value> {
        match &self.register {
            None => self.counter.value().copied().map(Value::Number),
            Some(register) => register.value().map(|data| Value::Bytes(data.bytes().clone())),
        }
    }

    /// The bytes that clients see; `None` if the key is absent.
    pub(crate) fn bytes(&self) -> Option<Bytes> {
        self.value().map(Value::into_bytes)
    }

    pub(crate) fn end(&self) -> Option<End> {
        self.register.as_ref().map_or(self.counter.end(), Slot::end)
    }

    /// A [`Value::Number`] makes the key a counter, and [`Value::Bytes`] a register. `None` removes it.
    /// Returns how many further bytes it has read.
    pub(crate) fn write(
        self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        value: Option<Value>,
        end: Option<End>,
    ) -> usize {
        if let Some(Value::Number(number)) = value {
            if let Some(register) = self.register {
                register.remove(tables, context);
            }
            self.counter.write(tables, context, Some(&number), end);
            return 0;
        }
        // A register can exist beside the counter.
        let is_unread = self.register.is_none();
        let register = self.register.unwrap_or_else(|| Slot::read(tables, self.name));
        let read = if is_unread { register.size() } else { 0 };
        self.counter.remove(tables, context);
        register.write(tables, context, value.map(|value| Data::new(value.into_bytes())).as_ref(), end);
        read
    }
}
