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
        Condition::Exists(_)
        | Condition::Absent(_)
        | Condition::Deadline(_)
        | Condition::Held { .. }
        | Condition::ModRevision(_) => Ok(()),
    }
}

pub(super) fn operation(operation: &Operation) -> Result<(), Refusal> {
    names::check(&operation.key().name)?;
    match operation {
        Operation::Set(Keyed { key, fields }) => new_value(key, &fields.value, fields.wanted_expiry()),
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

/// Checks the fields of a `set`.
pub(crate) fn new_value(key: &Key, new: &Value, wanted: Expiry) -> Result<(), Refusal> {
    value(key, new).and(expiry(wanted))
}

/// Checks that a key of this kind can hold the value.
fn value_kind(key: &Key, value: &Value) -> Result<(), Refusal> {
    let refusal = match (key.kind, value) {
        (Kind::Counter, Value::Bytes(_)) => Refusal::of("bad_value.number"),
        (Kind::Register, Value::Number(_)) => Refusal::of("bad_value.text"),
        _ => return Ok(()),
    };
    Err(refusal.with("name", &key.name).with_status(400))
}

fn value(key: &Key, value: &Value) -> Result<(), Refusal> {
    value_kind(key, value)?;
    // An import restores what a Redis client has stored, and has checked that limit.
    if key.is_shared { Ok(()) } else { register::check_length(value.as_bytes().map_or(0, <[u8]>::len)) }
}

fn kind(key: &Key, kind: Kind) -> Result<(), Refusal> {
    if key.kind == kind || key.kind == Kind::Any {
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
