//! The servers that the cluster misses, by name.
//!
//! A row lasts until its server returns or is retired, even if the server is no longer a member. Its
//! age counts in uptime, so it survives failovers and restarts, and stands still in an outage.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::time::Duration;

use quorate_service::tables::{Table, Tables};
use quorate_service::{Millis, Readable};
use serde::{Deserialize, Serialize};

/// Maximum number of rows. A further one displaces the oldest.
const MAX_ABSENCES: usize = 256;

const ABSENCES: Table<String, Absence> = Table::new("absences");

/// The absence of one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// The URL at which clients reached the server.
    pub url: String,
    /// The logged time at which the primary lost contact.
    pub since: Millis,
    /// The uptime at which the primary recorded that.
    pub uptime: Millis,
}

impl Absence {
    /// Whether the absence has lasted for `limit` at `uptime`.
    pub fn has_lasted(&self, limit: Duration, uptime: Millis) -> bool {
        uptime >= self.uptime + limit.as_millis() as Millis
    }
}

pub(crate) fn all(tables: &impl Readable) -> BTreeMap<String, Absence> {
    let mut found = BTreeMap::new();
    tables.range(&ABSENCES, (Bound::Unbounded, Bound::Unbounded), |name, absence| {
        found.insert(name, absence);
        ControlFlow::Continue(())
    });
    found
}

pub(crate) fn set(tables: &mut Tables<'_>, name: String, absence: Option<Absence>) {
    let Some(absence) = absence else { return tables.remove(&ABSENCES, &name) };
    tables.put(&ABSENCES, &name, &absence);
    let rows = all(tables);
    if rows.len() > MAX_ABSENCES
        && let Some((oldest, _)) = rows.iter().min_by_key(|(_, absence)| absence.uptime)
    {
        tables.remove(&ABSENCES, oldest);
    }
}

/// Forgets the servers of the predecessor.
pub(crate) fn clear(tables: &mut Tables<'_>) {
    for name in all(tables).into_keys() {
        tables.remove(&ABSENCES, &name);
    }
}

#[cfg(test)]
mod tests {
    use quorate_service::tables::{MemRows, Scratch};

    use super::*;

    #[test]
    fn a_full_table_forgets_the_oldest_absence() {
        let mut rows = MemRows::default();
        let scratch = Scratch::default();
        let mut tables = Tables::new(&mut rows, &scratch, "system");
        for uptime in (5..).take(MAX_ABSENCES + 1) {
            set(&mut tables, format!("S{uptime}"), Some(Absence { url: String::new(), since: 0, uptime }));
        }
        let rows = all(&tables);
        assert_eq!((rows.len(), rows.get("S5")), (MAX_ABSENCES, None));
    }
}
