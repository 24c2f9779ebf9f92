//! What built-in services may know about access tokens. The machine writes these rows.

use serde::Deserialize;

use crate::tables::{Extended, Readable, Table};
use crate::{Context, Level, Millis};

const NAMESPACE: &str = "access";

/// The revision at which a principal last ended. It has no row before cluster version 4.
pub const LAST_END: Table<(), u64> = Table::of(NAMESPACE, "last_end");

/// The table of the principals, by id. The machine defines the type of its rows.
pub const fn table<Row>() -> Table<u64, Row> {
    Table::of(NAMESPACE, "principals")
}

/// Reads [`LAST_END`].
pub fn last_end(tables: &impl Readable) -> Option<u64> {
    tables.get(&LAST_END, &())
}

/// Whether the token of a principal was revoked, or has expired. False for 0, which stands for nobody,
/// and while [`LAST_END`] has no row.
pub fn has_ended(tables: &impl Extended, id: u64) -> bool {
    id != 0 && last_end(tables).is_some() && tables.get_record(&table::<()>(), &id, |_| Ok(())).is_none()
}

/// The cluster version from which a token cannot keep what it may no longer write.
const KEEPS_NOTHING_SINCE: u32 = 7;

/// The machine's row of a principal: its name, hash, permissions, creation and expiry.
type Row = (String, [u8; 32], Vec<Grant>, Millis, Option<Millis>);

#[derive(Deserialize)]
struct Grant {
    service: Option<String>,
    prefix: String,
    level: Level,
}

/// The names that a principal may write.
///
/// A server checks the names in a command before it proposes it. This is for those that only the state knows,
/// such as the locks that a renewal keeps.
#[derive(Debug)]
pub struct Writable(Vec<(Option<String>, String)>);

impl Writable {
    /// Reads the permissions of the principal `id`. Returns `None` if none apply, as in a cluster that is not
    /// secured.
    pub fn of(tables: &impl Readable, context: &Context<'_>, id: u64) -> Option<Self> {
        if id == 0 || context.cluster_version() < KEEPS_NOTHING_SINCE {
            return None;
        }
        let (_, _, grants, ..) = tables.get(&table::<Row>(), &id)?;
        let writing = grants.into_iter().filter(|grant| grant.level >= Level::Write);
        Some(Self(writing.map(|grant| (grant.service, grant.prefix)).collect()))
    }

    /// The prefixes of the names that it may write in a service.
    pub fn prefixes<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a str> {
        let covering = self.0.iter().filter(move |(own, _)| own.as_deref().is_none_or(|own| own == service));
        covering.map(|(_, prefix)| prefix.as_str())
    }

    /// Whether it may write this name of a service.
    pub fn has(&self, service: &str, name: &str) -> bool {
        self.prefixes(service).any(|prefix| name.starts_with(prefix))
    }
}
