//! The checks of a request that do not depend on the state. They cover both lists of a transaction,
//! so that a mistake shows at the first run.

use quorate_service::Refusal;

use super::key::{Key, Keyed, Kind};
use super::operation::{Amount, Expiry, MAX_TTL_MS, Operation};
use super::transaction::{Condition, MAX_OPERATIONS, Transaction};
use super::value::Value;
use crate::{names, register};

pub(super) fn size(transaction: &Transaction) -> Result<(), Refusal> {
    let (conditions, operations) = (transaction.conditions.len(), transaction.operations().count());
    if conditions.max(operations) <= MAX_OPERATIONS {
        return Ok(());
    }
    Err(Refusal::of("too_large.operations")
        .with("conditions", conditions)
        .with("operations", operations)
        .with("max", MAX_OPERATIONS)
        .with_status(413))
}

pub(super) fn condition(condition: &Condition) -> Result<(), Refusal> {
    let Some(key) = condition.key() else { return Ok(()) };
    names::check(&key.name)?;
    match condition {
        Condition::Equal(equal) => value(key, &equal.fields.value),
        Condition::AtLeast(_) | Condition::AtMost(_) => kind(key, Kind::Counter),
        Condition::Exists(_) | Condition::Absent(_) | Condition::Deadline(_) | Condition::Held { .. } => {
            Ok(())
        }
    }
}

pub(super) fn operation(operation: &Operation) -> Result<(), Refusal> {
    names::check(&operation.key().name)?;
    match operation {
        Operation::Set(Keyed { key, fields }) => {
            value(key, &fields.value).and(expiry(fields.wanted_expiry()))
        }
        Operation::Add(Keyed { key, fields }) | Operation::Minus(Keyed { key, fields }) => {
            kind(key, Kind::Counter).and(bounds(fields)).and(expiry(fields.wanted_expiry()))
        }
        Operation::Append(Keyed { key, fields }) => kind(key, Kind::Register).and(value(key, &fields.value)),
        Operation::Expire(Keyed { fields: Expiry::NONE, .. }) => {
            Err(Refusal::of("bad_expiry.missing").with_status(400))
        }
        Operation::Expire(Keyed { fields, .. }) => expiry(*fields),
        Operation::Get(_) | Operation::Delete(_) | Operation::Persist(_) => Ok(()),
    }
}

/// Returns the value as that of the counter `key`.
pub(super) fn number(key: &Key, value: &Value) -> Result<i64, Refusal> {
    value.as_number().ok_or_else(|| Refusal::of("bad_value.number").with("name", &key.name).with_status(400))
}

/// Returns the value as that of the register `key`.
pub(super) fn bytes<'a>(key: &Key, value: &'a Value) -> Result<&'a [u8], Refusal> {
    value.as_bytes().ok_or_else(|| Refusal::of("bad_value.text").with("name", &key.name).with_status(400))
}

fn value(key: &Key, value: &Value) -> Result<(), Refusal> {
    match key.kind {
        Kind::Counter => number(key, value).map(drop),
        Kind::Register => register::check_length(bytes(key, value)?.len()),
    }
}

fn kind(key: &Key, kind: Kind) -> Result<(), Refusal> {
    if key.kind == kind {
        return Ok(());
    }
    Err(Refusal::of("wrong_kind")
        .with("kind", key.kind.service())
        .with("name", &key.name)
        .with("needed", kind.service())
        .with_status(400))
}

fn bounds(amount: &Amount) -> Result<(), Refusal> {
    match (amount.min, amount.max) {
        (Some(min), Some(max)) if min > max => {
            Err(Refusal::of("bad_bounds").with("min", min).with("max", max).with_status(400))
        }
        _ => Ok(()),
    }
}

fn expiry(expiry: Expiry) -> Result<(), Refusal> {
    match (expiry.ttl_ms, expiry.lease) {
        (Some(_), Some(_)) => Err(Refusal::of("bad_expiry.both").with_status(400)),
        (None | Some(1..=MAX_TTL_MS), _) => Ok(()),
        (Some(ttl_ms), None) => Err(Refusal::of("bad_expiry.range")
            .with("ttl_ms", ttl_ms)
            .with("max", MAX_TTL_MS)
            .with_status(400)),
    }
}
