//! Runs operations and transactions.
//!
//! Invariant: an operation that is refused has written nothing. So a single operation needs no undo,
//! and a transaction can continue after an error.

use quorate_service::{Context, Refusal, Tables};

use super::check;
use super::entry::Entry;
use super::key::{Key, Keyed};
use super::operation::{Amount, Expiry, Operation};
use super::outcome::{Outcome, Transacted};
use super::transaction::{Condition, OnError, Transaction};
use super::value::Value;
use crate::expiry::End;
use crate::{locks, register, tokens};

/// Maximum size of the stored values that one transaction reads, in bytes. Each condition and each
/// operation reads its key. This bounds the time of a delta.
pub const MAX_READ_BYTES: usize = 1 << 20;
/// Maximum size of the texts in one reply, in bytes. Sessions store replies, and those of a whole log
/// entry are in memory at the same time.
pub const MAX_RETURNED_BYTES: usize = 32 << 10;

/// What a command has used so far, in bytes.
#[derive(Default)]
struct Used {
    read: usize,
    returned: usize,
}

impl Used {
    fn read<'a>(&mut self, tables: &Tables<'_>, key: &'a Key) -> Result<Entry<'a>, Refusal> {
        let entry = Entry::read(tables, key);
        self.read += entry.size();
        if self.read > MAX_READ_BYTES {
            return Err(Refusal::of("too_large.read").with("max", MAX_READ_BYTES).with_status(413));
        }
        Ok(entry)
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

pub(super) fn single(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    operation: &Operation,
) -> Result<Outcome, Refusal> {
    check::operation(operation)?;
    step(tables, context, operation, OnError::Abort, &mut Used::default())
}

/// Runs a transaction. The caller limits the number of its operations.
pub(super) fn transaction(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    transaction: &Transaction,
) -> Result<Transacted, Refusal> {
    transaction.conditions.iter().try_for_each(check::condition)?;
    transaction.operations().try_for_each(check::operation)?;
    let (mut used, mut succeeded) = (Used::default(), true);
    for condition in &transaction.conditions {
        succeeded = succeeded && holds(tables, condition, &mut used)?;
    }
    let operations = if succeeded { &transaction.then } else { &transaction.otherwise };
    tables.all_or_nothing(context, |tables, context| {
        let mut results = Vec::with_capacity(operations.len());
        for operation in operations {
            results.push(step(tables, context, operation, transaction.on_error, &mut used)?);
        }
        Ok(Transacted { succeeded, results })
    })
}

fn holds(tables: &Tables<'_>, condition: &Condition, used: &mut Used) -> Result<bool, Refusal> {
    Ok(match condition {
        Condition::Equal(Keyed { key, fields }) => match &fields.value {
            Value::Number(number) => used.read(tables, key)?.number() == *number,
            text @ Value::Bytes(_) => used.read(tables, key)?.value.as_ref() == Some(text),
        },
        Condition::AtLeast(Keyed { key, fields }) => used.read(tables, key)?.number() >= fields.value,
        Condition::AtMost(Keyed { key, fields }) => used.read(tables, key)?.number() <= fields.value,
        Condition::Exists(key) => used.read(tables, key)?.value.is_some(),
        Condition::Absent(key) => used.read(tables, key)?.value.is_none(),
        Condition::Deadline(Keyed { key, fields }) => {
            used.read(tables, key)?.summary(tables).deadline == fields.value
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
    used: &mut Used,
) -> Result<Outcome, Refusal> {
    let key = operation.key();
    let entry = used.read(tables, key)?;
    match (apply(tables, context, operation, entry), on_error) {
        (Ok(outcome), _) => used.returning(outcome),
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
    let (value, end) = match operation {
        Operation::Get(_) => return Ok(entry.with_value(tables)),
        Operation::Delete(_) => return entry.write(tables, context, None, None),
        Operation::Set(Keyed { fields, .. }) => {
            (fields.value.clone(), new_end(tables, context, fields.wanted_expiry())?)
        }
        Operation::Add(Keyed { fields, .. }) | Operation::Minus(Keyed { fields, .. }) => {
            let sign = if matches!(operation, Operation::Add(_)) { 1 } else { -1 };
            let sum = sum(&entry, sign, fields)?;
            let end = match entry.end {
                None => new_end(tables, context, fields.wanted_expiry())?,
                kept => kept,
            };
            (Value::Number(sum), end)
        }
        Operation::Append(Keyed { key, fields }) => {
            let previous = entry.value.as_ref().and_then(Value::as_bytes).unwrap_or_default();
            let more = check::bytes(key, &fields.value)?;
            register::check_length(previous.len() + more.len())?;
            (Value::Bytes([previous, more].concat()), entry.end)
        }
        Operation::Expire(Keyed { fields, .. }) => (existing(&entry)?, new_end(tables, context, *fields)?),
        Operation::Persist(_) => (existing(&entry)?, None),
    };
    entry.write(tables, context, Some(&value), end)
}

/// Returns the value of a counter after an `add` (`sign` is 1) or a `minus` (-1).
fn sum(entry: &Entry<'_>, sign: i128, amount: &Amount) -> Result<i64, Refusal> {
    let value = entry.number();
    let sum = i128::from(value) + sign * i128::from(amount.amount);
    let refusal = match (amount.min, amount.max, i64::try_from(sum)) {
        (Some(min), _, _) if sum < i128::from(min) => Refusal::of("out_of_bounds.min").with("bound", min),
        (_, Some(max), _) if sum > i128::from(max) => Refusal::of("out_of_bounds.max").with("bound", max),
        (_, _, Ok(sum)) => return Ok(sum),
        (_, _, Err(_)) => Refusal::of("overflow"),
    };
    Err(refusal.with("name", &entry.key.name).with("value", value).with("sum", sum).with_current(value))
}

fn existing(entry: &Entry<'_>) -> Result<Value, Refusal> {
    let Key { kind, name } = entry.key;
    entry
        .value
        .clone()
        .ok_or_else(|| Refusal::of("not_found").with("kind", kind.service()).with("name", name))
}

/// Turns an expiry into the end of a key. It can write to the lease, so no refusal may follow it.
fn new_end(tables: &mut Tables<'_>, context: &Context<'_>, expiry: Expiry) -> Result<Option<End>, Refusal> {
    match expiry.lease {
        Some(lease) => locks::attach(tables, context, lease).map(|()| Some(End::Lease(lease))),
        None => Ok(expiry.ttl_ms.map(|ttl_ms| End::At(context.uptime().saturating_add(ttl_ms)))),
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
