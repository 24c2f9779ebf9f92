//! Runs operations and transactions.
//!
//! Invariant: an operation that is refused has written nothing. So a single operation needs no undo,
//! and a transaction can continue after an error.

use quorate_service::{Context, Refusal, Tables, Timed as _};

use super::entry::Entry;
use super::key::{Key, Keyed, Kind};
use super::operation::{Amount, Expiry, Operation};
use super::outcome::{Outcome, Transacted};
use super::transaction::{Condition, OnError, Transaction};
use super::value::Value;
use super::{by_kind, check};
use crate::expiry::End;
use crate::{locks, register, tokens};

/// Maximum size of the stored values that one transaction reads, in bytes. Each condition and each
/// operation reads its key. This bounds the time of a delta.
pub const MAX_READ_BYTES: usize = 1 << 20;
/// Maximum size of the texts in one reply, in bytes. Sessions store replies, and those of a whole log
/// entry are in memory at the same time.
pub const MAX_RETURNED_BYTES: usize = 32 << 10;

/// The state of a command while it runs.
#[derive(Default)]
struct Progress {
    /// The bytes that it has read.
    read: usize,
    /// The bytes of the texts in its reply.
    returned: usize,
    /// Whether it treats the two kinds of a name as two keys.
    separates_kinds: bool,
}

impl Progress {
    fn check_kind(&self, tables: &Tables<'_>, entry: &Entry<'_>) -> Result<(), Refusal> {
        if self.separates_kinds { Ok(()) } else { entry.check_kind(tables) }
    }

    fn read<'a>(&mut self, tables: &Tables<'_>, key: &'a Key) -> Result<Entry<'a>, Refusal> {
        let entry = Entry::read(tables, key);
        self.read += entry.size();
        if self.read > MAX_READ_BYTES {
            return Err(Refusal::of("too_large.read").with("max", MAX_READ_BYTES).with_status(413));
        }
        Ok(entry)
    }

    /// Like [`Self::read`], and refuses a name that has only the other kind.
    fn read_own<'a>(&mut self, tables: &Tables<'_>, key: &'a Key) -> Result<Entry<'a>, Refusal> {
        let entry = self.read(tables, key)?;
        self.check_kind(tables, &entry).map(|()| entry)
    }

    fn returning(&mut self, outcome: Outcome) -> Result<Outcome, Refusal> {
        if let Some(Value::Bytes(bytes)) = &outcome.value {
            self.returned += bytes.len();
        }
        if self.returned > MAX_RETURNED_BYTES {
            return Err(Refusal::of("too_large.reply").with("max", MAX_RETURNED_BYTES).with_status(413));
        }
        Ok(outcome)
    }
}

pub(crate) fn single(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    operation: &Operation,
) -> Result<Outcome, Refusal> {
    check::operation(operation)?;
    step(tables, context, operation, OnError::Abort, &mut Progress::default())
}

/// Runs a transaction. The caller limits the number of its operations.
pub(super) fn transaction(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    transaction: &Transaction,
) -> Result<Transacted, Refusal> {
    transaction.conditions.iter().try_for_each(check::condition)?;
    transaction.operations().try_for_each(check::operation)?;
    let mut progress = Progress { separates_kinds: by_kind::is_set(transaction), ..Progress::default() };
    let mut succeeded = true;
    for condition in &transaction.conditions {
        succeeded = succeeded && holds(tables, condition, &mut progress)?;
    }
    let operations = if succeeded { &transaction.then } else { &transaction.otherwise };
    tables.all_or_nothing(context, |tables, context| {
        let mut results = Vec::with_capacity(operations.len());
        for operation in operations {
            results.push(step(tables, context, operation, transaction.on_error, &mut progress)?);
        }
        Ok(Transacted { succeeded, results })
    })
}

fn holds(tables: &Tables<'_>, condition: &Condition, progress: &mut Progress) -> Result<bool, Refusal> {
    Ok(match condition {
        Condition::Equal(Keyed { key, fields }) if key.kind == Kind::Counter => {
            Some(progress.read_own(tables, key)?.number()?) == fields.value.as_number()
        }
        Condition::Equal(Keyed { key, fields }) => progress.read_own(tables, key)?.has_value(&fields.value),
        Condition::AtLeast(Keyed { key, fields }) => {
            progress.read_own(tables, key)?.number()? >= fields.value
        }
        Condition::AtMost(Keyed { key, fields }) => progress.read_own(tables, key)?.number()? <= fields.value,
        Condition::Exists(key) => progress.read(tables, key)?.value.is_some(),
        Condition::Absent(key) => {
            let entry = progress.read(tables, key)?;
            entry.value.is_none() && (progress.separates_kinds || !entry.has_other_kind(tables))
        }
        Condition::Deadline(Keyed { key, fields }) => {
            progress.read_own(tables, key)?.summary(tables).deadline == fields.value
        }
        Condition::ModRevision(Keyed { key, fields }) => {
            progress.read_own(tables, key)?.revision() == fields.value
        }
        Condition::Held { token } => locks::is_held(tables, *token) || tokens::is_job_fence(tables, *token),
    })
}

/// Runs one operation within the limits of its command. Exceeding those always aborts.
fn step(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    operation: &Operation,
    on_error: OnError,
    progress: &mut Progress,
) -> Result<Outcome, Refusal> {
    let key = operation.key();
    let entry = progress.read(tables, key)?;
    let checked =
        if matches!(operation, Operation::Delete(_)) { Ok(()) } else { progress.check_kind(tables, &entry) };
    match (checked.and_then(|()| apply(tables, context, operation, entry)), on_error) {
        (Ok(outcome), _) => progress.returning(outcome),
        (Err(refusal), OnError::Abort) => Err(refusal),
        (Err(refusal), OnError::Continue) => {
            Ok(Outcome { error: Some(refusal.code), ..Entry::read(tables, key).summary(tables) })
        }
    }
}

fn apply(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    operation: &Operation,
    entry: Entry<'_>,
) -> Result<Outcome, Refusal> {
    Ok(match operation {
        Operation::Get(_) => entry.with_value(tables),
        Operation::Delete(_) => entry.write(tables, context, None, None),
        Operation::Set(Keyed { fields, .. }) => {
            let end = new_end(tables, context, fields.wanted_expiry())?;
            set(tables, context, entry, &fields.value, end)
        }
        Operation::Add(Keyed { fields, .. }) | Operation::Minus(Keyed { fields, .. }) => {
            let previous = entry.number()?;
            let sign = if matches!(operation, Operation::Add(_)) { 1 } else { -1 };
            let value = Value::Number(sum(entry.key, previous, sign, fields)?);
            let end = match entry.end {
                None => new_end(tables, context, fields.wanted_expiry())?,
                kept => kept,
            };
            let outcome = entry.keeping_hidden().write(tables, context, Some(&value), end);
            Outcome { previous: Some(previous), value: Some(value), length: None, ..outcome }
        }
        Operation::Append(Keyed { fields, .. }) => {
            let parts =
                [entry.value.clone(), Some(fields.value.clone())].map(|part| part.map(Value::into_bytes));
            let parts =
                parts.each_ref().map(|part| part.as_ref().and_then(Value::as_bytes).unwrap_or_default());
            register::check_length(parts[0].len() + parts[1].len())?;
            let end = entry.end;
            set(tables, context, entry, &Value::Bytes(parts.concat()), end)
        }
        Operation::Expire(Keyed { fields, .. }) => {
            let value = existing(&entry)?;
            let end = new_end(tables, context, *fields)?;
            entry.keeping_hidden().write(tables, context, Some(&value), end)
        }
        Operation::Persist(_) => {
            let value = existing(&entry)?;
            entry.keeping_hidden().write(tables, context, Some(&value), None)
        }
    })
}

/// Writes a value. For a key of any kind, a whole number makes a counter.
pub(crate) fn set(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    entry: Entry<'_>,
    value: &Value,
    end: Option<End>,
) -> Outcome {
    let number = if entry.key.kind == Kind::Any { value.whole_number().map(Value::Number) } else { None };
    entry.write(tables, context, Some(number.as_ref().unwrap_or(value)), end)
}

/// Returns what becomes of `value` in an `add` (`sign` is 1) or a `minus` (-1).
fn sum(key: &Key, value: i64, sign: i128, amount: &Amount) -> Result<i64, Refusal> {
    let sum = i128::from(value) + sign * i128::from(amount.amount);
    let refusal = match (amount.min, amount.max, i64::try_from(sum)) {
        (Some(min), _, _) if sum < i128::from(min) => Refusal::of("out_of_bounds.min").with("bound", min),
        (_, Some(max), _) if sum > i128::from(max) => Refusal::of("out_of_bounds.max").with("bound", max),
        (_, _, Ok(sum)) => return Ok(sum),
        (_, _, Err(_)) => Refusal::of("overflow"),
    };
    Err(refusal.with("name", &key.name).with("value", value).with("sum", sum).with_current(value))
}

fn existing(entry: &Entry<'_>) -> Result<Value, Refusal> {
    let Key { kind, name, .. } = entry.key;
    entry
        .value
        .clone()
        .ok_or_else(|| Refusal::of("not_found").with("kind", kind.service()).with("name", name))
}

/// Turns an expiry into the end of a key. It can write to the lease, so no refusal may follow it.
pub(crate) fn new_end(
    tables: &mut Tables<'_>,
    context: &Context<'_>,
    expiry: Expiry,
) -> Result<Option<End>, Refusal> {
    match expiry.lease {
        Some(lease) => locks::attach(tables, context, lease).map(|()| Some(End::Lease(lease))),
        None => Ok(expiry.ttl_ms.map(|ttl_ms| End::At(tables.key_time().saturating_add(ttl_ms)))),
    }
}

#[cfg(test)]
mod tests {
    use quorate_service::events::Emitted;
    use quorate_service::tables::{MemRows, Scratch};
    use quorate_service::{Moment, codec};

    use super::*;

    #[test]
    fn a_stored_transaction_can_have_4096_operations_of_which_some_fail() {
        let add = Operation::add("seats", Amount::new(1).max(4_000));
        let all =
            (0..4_096).fold(Transaction::new(), |all, _| all.then(add.clone())).on_error(OnError::Continue);
        let stored: Transaction = codec::decode(&codec::encode(&all)).unwrap();

        let (mut rows, scratch, mut emitted) = (MemRows::default(), Scratch::default(), Emitted::default());
        let mut tables = Tables::new(&mut rows, &scratch, "test");
        let mut context = Context::new("test", Moment::default(), 0, &mut emitted);
        let results = transaction(&mut tables, &mut context, &stored).unwrap().results;
        assert_eq!(results.iter().filter(|result| result.error.is_some()).count(), 96);
        assert_eq!(results[4_095].value, Some(Value::Number(4_000)));
        assert_eq!(emitted.topics().len(), 4_000);
    }
}
