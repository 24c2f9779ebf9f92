//! Reads and writes a key of either kind.

use quorate_service::{Context, Extended, Refusal, Tables, Timed};

use super::check;
use super::key::{Key, Kind};
use super::outcome::Outcome;
use super::value::Value;
use crate::expiry::{End, Slot};
use crate::register::Data;

/// A key that was read.
pub(super) struct Entry<'a> {
    pub(super) key: &'a Key,
    /// `None` if the key is absent.
    pub(super) value: Option<Value>,
    pub(super) end: Option<End>,
    row: Row<'a>,
}

enum Row<'a> {
    Counter(Slot<'a, i64>),
    Register(Slot<'a, Data>),
}

impl<'a> Entry<'a> {
    pub(super) fn read(tables: &impl Extended, key: &'a Key) -> Self {
        match key.kind {
            Kind::Counter => {
                let slot = Slot::<i64>::read(tables, &key.name);
                let value = slot.value().map(|number| Value::Number(*number));
                Self { key, value, end: slot.end(), row: Row::Counter(slot) }
            }
            Kind::Register => {
                let slot = Slot::<Data>::read(tables, &key.name);
                let value = slot.value().map(|data| Value::Bytes(data.bytes().to_vec()));
                Self { key, value, end: slot.end(), row: Row::Register(slot) }
            }
        }
    }

    /// How many bytes were read.
    pub(super) fn size(&self) -> usize {
        match &self.row {
            Row::Counter(slot) => slot.size(),
            Row::Register(slot) => slot.size(),
        }
    }

    /// The value of a counter, which is 0 if it is absent.
    pub(super) fn number(&self) -> i64 {
        self.value.as_ref().and_then(Value::as_number).unwrap_or(0)
    }

    /// Describes the key, without the text of a register.
    pub(super) fn summary(&self, tables: &impl Timed) -> Outcome {
        describe(tables, self.key, self.value.as_ref(), self.end)
    }

    /// Describes the key, with the text of a register.
    pub(super) fn with_value(self, tables: &impl Timed) -> Outcome {
        let summary = self.summary(tables);
        Outcome { value: self.value.or(summary.value), ..summary }
    }

    /// Gives the key this value and this end. `None` removes it. A refusal changes nothing.
    pub(super) fn write(
        self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        value: Option<&Value>,
        end: Option<End>,
    ) -> Result<Outcome, Refusal> {
        let previous = (self.key.kind == Kind::Counter).then(|| self.number());
        match self.row {
            Row::Counter(slot) => {
                let number = value.map(|value| check::number(self.key, value)).transpose()?;
                slot.write(tables, context, number.as_ref(), end);
            }
            Row::Register(slot) => {
                let bytes = value.map(|value| check::bytes(self.key, value)).transpose()?;
                slot.write(
                    tables,
                    context,
                    bytes.map(|bytes| Data::new(bytes.to_vec().into())).as_ref(),
                    end,
                );
            }
        }
        Ok(Outcome { previous, ..describe(tables, self.key, value, end) })
    }
}

fn describe(tables: &impl Timed, key: &Key, value: Option<&Value>, end: Option<End>) -> Outcome {
    let mut outcome = Outcome { exists: value.is_some(), ..Outcome::default() };
    match value {
        Some(Value::Number(number)) => outcome.value = Some(Value::Number(*number)),
        Some(Value::Bytes(bytes)) => outcome.length = Some(bytes.len() as u64),
        None => outcome.value = (key.kind == Kind::Counter).then_some(Value::Number(0)),
    }
    match end {
        Some(End::At(deadline) | End::Dated { deadline, .. }) => outcome.deadline = Some(deadline),
        Some(End::Lease(lease)) => outcome.lease = Some(lease),
        None => {}
    }
    outcome.ttl_ms = end.and_then(|end| end.deadline(tables)).map(|deadline| tables.remaining(deadline));
    outcome
}
