//! Reads and writes a key of any kind.

use quorate_service::{Context, Extended, Refusal, Tables, Timed};

use super::key::{Key, Kind};
use super::outcome::Outcome;
use super::value::Value;
use crate::expiry::{End, Slot};
use crate::register::Data;
use crate::{kinds, revisions};

/// A key that was read.
pub(crate) struct Entry<'a> {
    pub(crate) key: &'a Key,
    /// `None` if the key is absent. Only a counter has a [`Value::Number`].
    pub(crate) value: Option<Value>,
    pub(crate) end: Option<End>,
    /// The rows that the kind of the key selects.
    counter: Option<Slot<'a, i64>>,
    register: Option<Slot<'a, Data>>,
}

impl<'a> Entry<'a> {
    pub(crate) fn read(tables: &impl Extended, key: &'a Key) -> Self {
        let counter = (key.kind != Kind::Register).then(|| Slot::<i64>::read(tables, &key.name));
        let register = (key.kind != Kind::Counter).then(|| Slot::<Data>::read(tables, &key.name));
        let number = counter.as_ref().and_then(|slot| Some((Value::Number(*slot.value()?), slot.end())));
        let bytes =
            || register.as_ref().and_then(|slot| Some((slot.value()?.bytes().to_vec().into(), slot.end())));
        let (value, end) = number.or_else(bytes).unzip();
        Self { key, value, end: end.flatten(), counter, register }
    }

    /// The other kind, if the key is absent and the name must not have both.
    fn rival(&self) -> Option<&'static kinds::Kind> {
        match self.key.kind {
            _ if self.value.is_some() || self.key.is_shared => None,
            Kind::Counter => Some(&kinds::REGISTERS),
            Kind::Register => Some(&kinds::COUNTERS),
            Kind::Any => None,
        }
    }

    /// Refuses the key if its name has only the other kind.
    pub(super) fn check_kind(&self, tables: &impl Extended) -> Result<(), Refusal> {
        self.rival().map_or(Ok(()), |rival| rival.check_absent(tables, &self.key.name))
    }

    /// Whether the name has only the other kind.
    pub(super) fn has_other_kind(&self, tables: &impl Extended) -> bool {
        self.rival().is_some_and(|rival| rival.occupies(tables, &self.key.name))
    }

    /// Whether a counter hides a register.
    pub(crate) fn hides_register(&self) -> bool {
        matches!(self.value, Some(Value::Number(_)))
            && self.register.as_ref().is_some_and(|it| it.value().is_some())
    }

    /// The revision of the last write; 0 if the key is absent.
    pub(crate) fn revision(&self) -> u64 {
        let [counter, counter_row] =
            self.counter.as_ref().map_or([0; 2], |it| [it.revision(), it.row_revision()]);
        match self.register.as_ref().map_or(0, Slot::revision) {
            _ if counter > 0 => counter,
            // The counter that hid it has expired. The tick that removes the counter will stamp the register.
            register @ 1.. if register <= counter_row => counter_row + 1,
            register => register,
        }
    }

    /// How many bytes were read.
    pub(crate) fn size(&self) -> usize {
        self.counter.as_ref().map_or(0, Slot::size) + self.register.as_ref().map_or(0, Slot::size)
    }

    /// The value as a number, which is 0 if the key is absent.
    pub(super) fn number(&self) -> Result<i64, Refusal> {
        let number = self.value.as_ref().map_or(Some(0), Value::whole_number);
        number.ok_or_else(|| Refusal::of("wrong_kind.number").with("name", &self.key.name))
    }

    /// Whether the key exists with this value. A number is the same as its digits.
    pub(crate) fn has_value(&self, expected: &Value) -> bool {
        self.value.as_ref().is_some_and(|value| match (value, expected) {
            (Value::Bytes(_), Value::Bytes(_)) => value == expected,
            _ => value.whole_number() == expected.whole_number(),
        })
    }

    /// Describes the key, without its text.
    pub(super) fn summary(&self, tables: &impl Timed) -> Outcome {
        describe(tables, self.key, self.value.as_ref(), self.end, self.revision())
    }

    /// Describes the key, with its text.
    pub(super) fn with_value(self, tables: &impl Timed) -> Outcome {
        let summary = self.summary(tables);
        let value = if self.key.kind == Kind::Any { self.value.map(Value::into_bytes) } else { self.value };
        Outcome { value: value.or(summary.value), ..summary }
    }

    /// Gives the key this value and this end. `None` removes it. A [`Value::Number`] makes a counter,
    /// and [`Value::Bytes`] a register, so the value must fit the kind of the key.
    pub(crate) fn write(
        self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        value: Option<&Value>,
        end: Option<End>,
    ) -> Outcome {
        let previous = (self.key.kind == Kind::Counter).then(|| self.number().unwrap_or(0));
        let number = value.and_then(Value::as_number);
        let data = value.and_then(Value::as_bytes).map(|bytes| Data::new(bytes.to_vec().into()));
        // In this order, a watch never sees the key absent, nor a register from behind its counter.
        let mut counter = self.counter;
        if let Some(slot) = counter.take_if(|_| number.is_some()) {
            slot.write(tables, context, number.as_ref(), end);
        }
        if let Some(slot) = self.register {
            slot.write(tables, context, data.as_ref(), end);
        }
        if let Some(slot) = counter {
            slot.remove(tables, context);
        }
        let revision = if value.is_some() { context.revision() } else { 0 };
        Outcome { previous, ..describe(tables, self.key, value, end, revision) }
    }

    /// Leaves a register that the counter hides out of the next write, as Redis's `INCR` and `EXPIRE` do.
    pub(super) fn keeping_hidden(self) -> Self {
        if self.hides_register() { Self { register: None, ..self } } else { self }
    }
}

fn describe(
    tables: &impl Timed,
    key: &Key,
    value: Option<&Value>,
    end: Option<End>,
    revision: u64,
) -> Outcome {
    let mut outcome = Outcome { exists: value.is_some(), ..Outcome::default() };
    match value {
        Some(Value::Number(number)) if key.kind == Kind::Any => {
            outcome.length = Some(number.to_string().len() as u64);
        }
        Some(Value::Number(number)) => outcome.value = Some(Value::Number(*number)),
        Some(Value::Bytes(bytes)) => outcome.length = Some(bytes.len() as u64),
        None => outcome.value = (key.kind == Kind::Counter).then_some(Value::Number(0)),
    }
    match end {
        Some(End::At(deadline) | End::Dated { deadline, .. }) => outcome.deadline = Some(deadline),
        Some(End::Lease(lease)) => outcome.lease = Some(lease),
        None => {}
    }
    outcome.ttl_ms = end.and_then(|end| end.ttl(tables));
    outcome.mod_revision = revisions::exist(tables).then_some(revision);
    outcome
}
