//! Removes all keys of some databases, in steps that do not stall `apply`.
//!
//! Other commands run between the steps. A key that they write survives if it sorts before the position.

use quorate_redis::{DATABASES, Database, Key, Keyspace, Word};
use serde::{Deserialize, Serialize};

/// Maximum number of keys that are listed at once.
const PAGE_KEYS: usize = 500;

/// What is left to remove. Stored by position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Flush {
    database: Database,
    /// Whether the later databases follow.
    all: bool,
    /// The keys of `database` up to this one are removed. A scan from the start would walk over their rows.
    after: Option<Word>,
}

impl Flush {
    /// The first step for one database, or for all.
    pub fn of(database: Option<Database>) -> Self {
        Self { database: database.unwrap_or(0), all: database.is_none(), after: None }
    }

    /// The database with which this step begins.
    pub(super) fn database(&self) -> Database {
        self.database
    }

    /// Removes one page of keys. Returns what is left.
    pub(super) fn page<K: Keyspace>(self, keys: &mut K) -> Result<Option<Self>, K::Error> {
        let Self { database, all, after } = self;
        let page = keys.scan(database, &[], after.as_deref(), PAGE_KEYS)?;
        for name in &page.keys {
            keys.remove(Key { database, name })?;
        }
        Ok(match page.next {
            None if all && database < DATABASES - 1 => {
                Some(Self { database: database + 1, all, after: None })
            }
            None => None,
            after => Some(Self { database, all, after: after.map(Word) }),
        })
    }
}
