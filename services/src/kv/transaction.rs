//! The commands as transactions of the service `keys`, which is how hooks see them.

use super::command::{Command, Delete, Name};
use crate::keys::{Condition, Key, Operation, Transaction, by_kind};

impl Command {
    /// A transaction with the writes of the command, which names each kind by itself. `None` if the command does
    /// not name its keys.
    #[doc(hidden)]
    pub fn transaction(self) -> Option<Transaction> {
        Some(match self {
            Self::Set(set) => {
                let expiry = set.wanted_expiry();
                by_kind::set(&set.key, set.value, expiry, set.if_absent, set.if_value)
            }
            // The register goes first, so that it never appears from behind its counter.
            Self::Delete(Delete { key, .. }) => Transaction::new()
                .when(Condition::absent(Key::counter(&key)))
                .when(Condition::absent(Key::register(&key)))
                .otherwise(Operation::delete(Key::register(&key)))
                .otherwise(Operation::delete(Key::counter(&key))),
            Self::Get(Name { key }) => Transaction::new()
                .when(Condition::exists(Key::counter(&key)))
                .then(Operation::get(Key::counter(&key)))
                .otherwise(Operation::get(Key::register(&key))),
            Self::DeletePrefix(_) => return None,
        })
    }
}
