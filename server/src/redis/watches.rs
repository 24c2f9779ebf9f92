//! The keys that a connection watches.
//!
//! `EXEC` fails if a key was written after the revision at which `WATCH` read it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_redis::{Database, Reply};
use quorate_services::keyspace::{Condition, MAX_OPERATIONS};

#[derive(Default)]
pub(super) struct Watches {
    conditions: BTreeMap<(Database, Bytes), Condition>,
    /// Whether `EXEC` must give nil.
    is_broken: bool,
}

impl Watches {
    pub(super) fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    pub(super) fn contains(&self, database: Database, key: &[u8]) -> bool {
        self.conditions.contains_key(&(database, Bytes::copy_from_slice(key)))
    }

    /// Adds conditions for keys that are not watched yet.
    pub(super) fn add(&mut self, conditions: Vec<Condition>) -> Result<(), Reply> {
        if self.conditions.len() + conditions.len() > MAX_OPERATIONS {
            return Err(Reply::error(format!("a connection watches at most {MAX_OPERATIONS} keys")));
        }
        self.conditions.extend(conditions.into_iter().map(|seen| ((seen.database, seen.key.clone()), seen)));
        Ok(())
    }

    pub(super) fn break_off(&mut self) {
        self.is_broken = true;
    }

    pub(super) fn is_broken(&self) -> bool {
        self.is_broken
    }

    pub(super) fn into_conditions(self) -> Vec<Condition> {
        self.conditions.into_values().collect()
    }
}
