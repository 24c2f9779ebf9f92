//! Gives each name one kind. Counters and registers have a table each, so a name could be both.
//!
//! From cluster version 7, a request for one kind is refused if the name has only the other. The exception is
//! [`DEFAULT_NAME`]. A name that got both kinds earlier is *shared*: it keeps both, and its counter hides its
//! register from the clients that name no kind.

use std::ops::{Bound, ControlFlow};

use quorate_service::codec::CodecError;
use quorate_service::{Extended, Refusal, Table, View};

use crate::expiry::{self, End};
use crate::names::{self, DEFAULT_NAME};
use crate::revisions;

/// One of the two tables, for those who need no values.
pub(super) struct Kind {
    /// The service that owns the table.
    pub(super) service: &'static str,
    pub(super) table: &'static str,
    /// Decodes the end of a row, without copying its value.
    pub(super) end_of: fn(&[u8]) -> Result<Option<End>, CodecError>,
}

pub(super) const COUNTERS: Kind = Kind {
    service: "counter",
    table: "counters",
    end_of: |record| Ok(expiry::decode::<i64>(record)?.1.end()),
};
pub(super) const REGISTERS: Kind = Kind {
    service: "register",
    table: "registers",
    end_of: |record| Ok(expiry::decode::<&[u8]>(record)?.1.end()),
};

impl Kind {
    fn rows(&self) -> Table<String, ()> {
        Table::of(self.service, self.table)
    }

    /// Whether a key of this kind exists.
    pub(super) fn has(&self, tables: &impl Extended, name: &String) -> bool {
        let end = tables.get_record(&self.rows(), name, self.end_of);
        end.is_some_and(|end| end.is_none_or(|end| !end.has_come(tables)))
    }

    /// Whether a key of this kind keeps the name from getting the other kind.
    pub(super) fn occupies(&self, tables: &impl Extended, name: &String) -> bool {
        revisions::exist(tables) && name != DEFAULT_NAME && self.has(tables, name)
    }

    /// Refuses a request for the other kind, which has found no key, if this kind occupies the name.
    pub(super) fn check_absent(&self, tables: &impl Extended, name: &String) -> Result<(), Refusal> {
        if self.occupies(tables, name) {
            return Err(Refusal::of("wrong_kind.stored").with("name", name).with("kind", self.service));
        }
        Ok(())
    }

    /// The first name of a row from `from` on.
    fn first(&self, view: &View<'_>, from: Bound<&String>) -> Option<String> {
        let mut first = None;
        view.range_records(
            &self.rows(),
            (from, Bound::Unbounded),
            |_| Ok(()),
            |name, ()| {
                first = Some(name);
                ControlFlow::Break(())
            },
        );
        first
    }
}

/// The texts for the refusals of [`Kind::check_absent`], and of the checks of names.
pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    match key {
        "wrong_kind.stored" => Some(
            "{name:?} is a {kind}, and a name has only one kind, so nothing was done. Use kv, which reads and \
             writes both kinds; in a transaction, name the key with `key`",
        ),
        _ => names::refusal_text(key),
    }
}

/// Whether a name other than the default one has both kinds.
pub fn is_shared(view: &View<'_>, name: &String) -> bool {
    name != DEFAULT_NAME && COUNTERS.has(view, name) && REGISTERS.has(view, name)
}

/// A part of the names that [are shared](is_shared).
#[derive(Debug, Default)]
pub struct SharedNames {
    /// The names, in order.
    pub names: Vec<String>,
    /// Where the search continues; `None` if it is complete.
    pub next: Option<String>,
}

/// Searches the shared names from `from` on. Each of the `steps` skips a run of counters and one of registers.
pub fn shared_names(view: &View<'_>, mut from: String, steps: usize) -> SharedNames {
    let mut names = Vec::new();
    for _ in 0..steps {
        let counter = COUNTERS.first(view, Bound::Included(&from));
        let register = counter.as_ref().and_then(|counter| REGISTERS.first(view, Bound::Included(counter)));
        let Some(register) = register else { return SharedNames { names, next: None } };
        from = register;
        if counter.as_ref() == Some(&from) {
            names.extend(is_shared(view, &from).then(|| from.clone()));
            // No name is between this one and the result.
            from.push('\0');
        }
    }
    SharedNames { names, next: Some(from) }
}
