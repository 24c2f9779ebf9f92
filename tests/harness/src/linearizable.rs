//! The history of one register or counter. Porcupine searches for an order of its operations that
//! explains all replies, and agrees with real time.
//!
//! The simulator includes this file, so it uses nothing else of the harness.

use std::fmt::Debug;
use std::hash::Hash;

use porcupine_rs::{Model, Operation, check_operations};

/// What a key holds. It begins with the default.
pub trait Value: Copy + Debug + Default + Eq + Hash + Send + Sync {}

impl<V: Copy + Debug + Default + Eq + Hash + Send + Sync> Value for V {}

#[derive(Debug, Clone, Copy)]
pub enum Action<V> {
    Read,
    Write(V),
    /// Combines the value with an operand, as an add does.
    Update(fn(V, V) -> V, V),
}

/// An operation. Times may have any unit.
#[derive(Debug, Clone, Copy)]
pub struct Step<V> {
    pub called: u64,
    /// `None` if the outcome is unknown: the step may take effect at any later time, or never. Each
    /// such step can double the search.
    pub returned: Option<u64>,
    /// The value before the step, if it is known.
    pub found: Option<V>,
    pub action: Action<V>,
}

impl<V: Value> Model for Step<V> {
    type State = V;
    type Op = Self;
    type Metadata = ();

    fn init() -> V {
        V::default()
    }

    fn step(&value: &V, step: &Self) -> (bool, V) {
        let next = match step.action {
            Action::Read => value,
            Action::Write(next) => next,
            Action::Update(combine, operand) => combine(value, operand),
        };
        (step.found.is_none_or(|found| found == value), next)
    }
}

pub fn is_linearizable<V: Value>(history: &[Step<V>]) -> bool {
    let operation = |step: &Step<V>| Operation::<Step<V>> {
        client_id: None,
        call_time: step.called.cast_signed(),
        return_time: step.returned.map_or(i64::MAX, u64::cast_signed),
        op: *step,
        metadata: None,
    };
    check_operations(&Vec::from_iter(history.iter().map(operation)))
}
