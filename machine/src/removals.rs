//! The replicas that a person has removed for good.
//!
//! Node ids only grow, so one number for each name is enough: the replicas of that name up to this id never
//! become members again. An empty directory joins with a higher id. This also covers a server that the manager
//! has removed earlier, whose id the membership no longer has.

use quorate_service::Readable;
use quorate_service::tables::{Table, Tables};

const REMOVED_UP_TO: Table<String, u64> = Table::new("removed_up_to");

pub(crate) fn record(tables: &mut Tables<'_>, name: &String, up_to: u64) {
    if !contains(tables, name, up_to) {
        tables.put(&REMOVED_UP_TO, name, &up_to);
    }
}

pub(crate) fn contains(tables: &impl Readable, name: &String, node_id: u64) -> bool {
    tables.get(&REMOVED_UP_TO, name).is_some_and(|up_to| node_id <= up_to)
}
