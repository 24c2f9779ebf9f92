//! Transactions and their conditions. All types are stored by position.

use quorate_service::{Millis, Need};
use serde::{Deserialize, Serialize};

use super::key::{Key, Keyed};
use super::operation::{Operand, Operation};
use super::value::Value;

/// Maximum number of operations in both lists of a transaction together, and of its conditions.
pub const MAX_OPERATIONS: usize = 128;

/// Checks conditions, and then runs one of two lists of operations, in one delta. Each operation
/// sees the changes of those before it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields, expecting = "an object with the lists `if`, `then` and `else`")]
#[non_exhaustive]
pub struct Transaction {
    /// The conditions. `if` in JSON.
    #[serde(rename = "if")]
    #[cfg_attr(feature = "schemas", schemars(length(max = MAX_OPERATIONS)))]
    pub conditions: Vec<Condition>,
    /// Runs if all conditions hold, or if there are none.
    #[cfg_attr(feature = "schemas", schemars(length(max = MAX_OPERATIONS)))]
    pub then: Vec<Operation>,
    /// Runs if a condition does not hold. `else` in JSON.
    #[serde(rename = "else")]
    #[cfg_attr(feature = "schemas", schemars(length(max = MAX_OPERATIONS)))]
    pub otherwise: Vec<Operation>,
    /// What happens if an operation is refused.
    pub on_error: OnError,
}

/// What a transaction does if one of its operations is refused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnError {
    /// The transaction gets that refusal, and changes nothing.
    #[default]
    Abort,
    /// The operation changes nothing, and its result has an `error`. The others run.
    Continue,
}

impl Transaction {
    /// A transaction that does nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    #[must_use]
    pub fn when(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    #[must_use]
    pub fn then(mut self, operation: Operation) -> Self {
        self.then.push(operation);
        self
    }

    /// Adds an operation that runs if a condition does not hold.
    #[must_use]
    pub fn otherwise(mut self, operation: Operation) -> Self {
        self.otherwise.push(operation);
        self
    }

    /// Sets what happens if an operation is refused.
    #[must_use]
    pub fn on_error(self, on_error: OnError) -> Self {
        Self { on_error, ..self }
    }

    /// The operations of both lists.
    pub(super) fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Passes the permissions for all conditions and for both lists to `need`.
    pub(super) fn needs(&self, need: &mut dyn FnMut(Need<'_>)) {
        self.conditions.iter().filter_map(Condition::key).for_each(|key| key.to_read(need));
        for operation in self.operations() {
            match operation {
                Operation::Get(key) => key.to_read(need),
                write => write.key().to_write(need),
            }
        }
    }

    /// The keys of all conditions and of both lists.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.conditions.iter().filter_map(Condition::key).chain(self.operations().map(Operation::key))
    }
}

/// A condition of a transaction. In comparisons, an absent counter is 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Condition {
    /// The key has this value.
    Equal(Keyed<Operand<Value>>),
    /// The counter has this value or a higher one.
    AtLeast(
        #[cfg_attr(feature = "schemas", schemars(transform = super::schemas::only_counter))]
        Keyed<Operand<i64>>,
    ),
    /// The counter has this value or a lower one.
    AtMost(
        #[cfg_attr(feature = "schemas", schemars(transform = super::schemas::only_counter))]
        Keyed<Operand<i64>>,
    ),
    /// The key exists.
    Exists(Key),
    /// The name has no key of either kind.
    Absent(Key),
    /// A read of the key would return this `deadline`. Null: the key has no TTL.
    Deadline(Keyed<Operand<Option<Millis>>>),
    /// A lock or a job still holds a fencing token.
    Held {
        /// The fencing token.
        token: u64,
    },
    /// A read of the key would return this `mod_revision`. 0: the key does not exist.
    ModRevision(Keyed<Operand<u64>>),
}

impl Condition {
    /// Creates [`Self::Equal`].
    pub fn equal(key: Key, value: impl Into<Value>) -> Self {
        Self::Equal(key.with(Operand { value: value.into() }))
    }

    /// Creates [`Self::AtLeast`].
    pub fn at_least(counter: impl Into<String>, value: i64) -> Self {
        Self::AtLeast(Key::counter(counter).with(Operand { value }))
    }

    /// Creates [`Self::AtMost`].
    pub fn at_most(counter: impl Into<String>, value: i64) -> Self {
        Self::AtMost(Key::counter(counter).with(Operand { value }))
    }

    /// Creates [`Self::Exists`].
    pub fn exists(key: Key) -> Self {
        Self::Exists(key)
    }

    /// Creates [`Self::Absent`].
    pub fn absent(key: Key) -> Self {
        Self::Absent(key)
    }

    /// Creates [`Self::Deadline`].
    pub fn deadline(key: Key, value: Option<Millis>) -> Self {
        Self::Deadline(key.with(Operand { value }))
    }

    /// Creates [`Self::ModRevision`].
    pub fn mod_revision(key: Key, value: u64) -> Self {
        Self::ModRevision(key.with(Operand { value }))
    }

    /// Creates [`Self::Held`].
    pub fn held(token: u64) -> Self {
        Self::Held { token }
    }

    /// The key that the condition reads, if any.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Equal(Keyed { key, .. })
            | Self::AtLeast(Keyed { key, .. })
            | Self::AtMost(Keyed { key, .. })
            | Self::Deadline(Keyed { key, .. })
            | Self::ModRevision(Keyed { key, .. })
            | Self::Exists(key)
            | Self::Absent(key) => Some(key),
            Self::Held { .. } => None,
        }
    }
}
