//! The commands as transactions of the service `keys`. Servers log those until the service `kv` is finalized, and
//! always show them to hooks.

use quorate_service::Refusal;

use super::command::{Command, Delete, Name, Reply};
use crate::keys::by_kind::{self, FAILED_CONDITION};
use crate::keys::{Condition, Key, Operation, Transaction, Value};

impl Command {
    /// Whether [`Self::transaction`] does all that the command says.
    #[doc(hidden)]
    pub fn fits_transaction(&self) -> bool {
        match self {
            Self::Set(set) => set.if_revision.is_none() && !set.keep_ttl,
            Self::Delete(delete) => delete.if_value.is_none() && delete.if_revision.is_none(),
            Self::Get(_) => true,
            Self::DeletePrefix(_) => false,
        }
    }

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

impl Reply {
    /// Turns the reply to a [`Command::transaction`] into that to the command. `None` for any other reply.
    #[doc(hidden)]
    pub fn translated(self) -> Option<Self> {
        let Self::Transacted(transacted) = self else { return None };
        // A write always concerns both kinds.
        Some(match <[_; 1]>::try_from(transacted.results) {
            Ok([read]) => {
                Self::Read { value: read.value.map(Value::into_bytes), mod_revision: read.mod_revision }
            }
            Err(results) => Self::Written { changed: !results.is_empty(), mod_revision: None },
        })
    }
}

/// Turns the refusal of a command's transaction into that of the command.
#[doc(hidden)]
pub fn explain(refusal: Refusal) -> Refusal {
    if !FAILED_CONDITION.contains(&&*refusal.code) {
        return refusal;
    }
    Refusal::new("compare_failed", "the key is not as if_absent or if_value requires, so nothing was changed")
}
