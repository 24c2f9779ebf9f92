//! The keys that a connection watches.
//!
//! `EXEC` fails if a key was written after the revision at which `WATCH` read it.
//!
//! Before cluster version 7, keys have no revisions, and `EXEC` only compares their values. A key may change and
//! change back in between. That does no harm unless the client has read the other value, so each read of such a
//! key makes the same comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_redis::{Call, Database, Reply, Target};
use quorate_service::View;
use quorate_services::keyspace::{self, Condition, MAX_OPERATIONS};

#[derive(Default)]
pub(super) struct Watches {
    conditions: BTreeMap<(Database, Bytes), Condition>,
    /// Whether `EXEC` must give nil. A read sets it while it shares the connection's state.
    is_broken: AtomicBool,
}

impl Watches {
    pub(super) fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    pub(super) fn contains(&self, database: Database, key: &[u8]) -> bool {
        self.condition(database, key).is_some()
    }

    /// Adds conditions for keys that are not watched yet.
    pub(super) fn add(&mut self, conditions: Vec<Condition>) -> Result<(), Reply> {
        if self.conditions.len() + conditions.len() > MAX_OPERATIONS {
            return Err(Reply::error(format!("a connection watches at most {MAX_OPERATIONS} keys")));
        }
        self.conditions.extend(conditions.into_iter().map(|seen| ((seen.database, seen.key.clone()), seen)));
        Ok(())
    }

    /// Breaks the transaction if `call`, which reads `view`, sees a watched key that has changed.
    pub(super) fn check_read(&self, view: &View<'_>, call: &Call) {
        if self.is_empty() {
            return;
        }
        let mut names = BTreeSet::new();
        call.visit_accesses(|access| {
            if let Target::Key(name) = access.target {
                names.insert(name);
            }
        });
        let watched = names.iter().filter_map(|name| self.condition(call.database, name));
        let by_value = Vec::from_iter(watched.filter(|seen| seen.unwritten_since().is_none()).cloned());
        if !matches!(keyspace::read_all(view, 0, &by_value, &[]), Ok(Reply::Array(_))) {
            self.break_off();
        }
    }

    pub(super) fn break_off(&self) {
        self.is_broken.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }

    pub(super) fn into_conditions(self) -> Vec<Condition> {
        self.conditions.into_values().collect()
    }

    fn condition(&self, database: Database, key: &[u8]) -> Option<&Condition> {
        self.conditions.get(&(database, Bytes::copy_from_slice(key)))
    }
}
