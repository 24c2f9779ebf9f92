//! The transaction that sets a key of either kind before cluster version 7, which has no [`Kind::Any`].
//!
//! It tests and writes each kind by itself, which that version refuses. But release 0.7.0 could log it just after
//! `finalize`. So `apply` recognises it, and lets it run.

use super::key::{Key, Keyed, Kind};
use super::operation::{Amount, Expiry, Operation};
use super::transaction::{Condition, Transaction};
use super::value::Value;

/// Returns the transaction. A condition that does not hold must refuse it, so that it also refuses an atomic batch.
/// So the list `else` consists of operations that fail.
pub(crate) fn set(
    name: &str,
    value: Value,
    expiry: Expiry,
    if_absent: bool,
    if_value: Option<Value>,
) -> Transaction {
    let counter = Key::counter(name);
    let register = Key::register(name);
    // The delete comes last, so that a watch never sees the key absent.
    let write = match value.whole_number() {
        Some(number) => {
            [Operation::set(counter.clone(), number, expiry), Operation::delete(register.clone())]
        }
        None => [Operation::set(register.clone(), value, expiry), Operation::delete(counter.clone())],
    };
    let require = |number| Operation::add(name, Amount::new(0).min(number).max(number));
    let fail = || vec![require(0), require(1)];
    let (conditions, otherwise) = match if_value {
        Some(expected) => {
            // Conditions cannot say "or", so `else` checks the counter. `persist` fails if there is none.
            let as_counter =
                |number| [&[Operation::persist(counter.clone()), require(number)], &write[..]].concat();
            let otherwise = expected.whole_number().map_or_else(fail, as_counter);
            (vec![Condition::absent(counter), Condition::equal(register, expected.into_bytes())], otherwise)
        }
        None if if_absent => (vec![Condition::absent(counter), Condition::absent(register)], fail()),
        None => (Vec::new(), Vec::new()),
    };
    Transaction { conditions, then: write.into(), otherwise, ..Transaction::new() }
}

/// Whether [`set`] gives this transaction.
pub(super) fn is_set(transaction: &Transaction) -> bool {
    let [Operation::Set(Keyed { key, fields }), Operation::Delete(other)] = &transaction.then[..] else {
        return false;
    };
    let if_value = match transaction.conditions.last() {
        Some(Condition::Equal(equal)) => Some(equal.fields.value.clone()),
        _ => None,
    };
    let if_absent = !transaction.conditions.is_empty();
    key.kind != Kind::Any
        && key.name == other.name
        && *transaction == set(&key.name, fields.value.clone(), fields.wanted_expiry(), if_absent, if_value)
}
