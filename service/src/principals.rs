//! What built-in services may know about access tokens. The machine writes these rows.

use crate::tables::{Extended, Readable, Table};

const NAMESPACE: &str = "access";

/// The revision at which a principal last ended. It has no row before cluster version 4.
pub const LAST_END: Table<(), u64> = Table::of(NAMESPACE, "last_end");

/// The table of the principals, by id. Only the machine knows the type of its rows.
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
