//! The old secrets of rotated tokens, which work until their grace period ends.
//!
//! Such a secret keeps its row in the table of tokens, with the end of the period as its deadline. So
//! it counts as a token, and a tick ends it.

use std::ops::{Bound, ControlFlow};

use quorate_service::Millis;
use quorate_service::tables::{Readable, Table, Tables};

use super::{DEADLINES, Hash, Row, forget};

/// When each old secret of a principal stops working.
const GRACES: Table<(u64, Hash), Millis> = Table::new("graces");

/// Lets the current secret of a principal work until `end`, and no earlier secret for longer.
pub(super) fn begin(tables: &mut Tables<'_>, id: u64, row: &Row, end: Millis) {
    let earlier = old_secrets(tables, id).into_iter().map(|(hash, deadline)| (hash, Some(deadline)));
    for (hash, deadline) in earlier.chain([(Hash(row.hash), row.expires)]) {
        if let Some(deadline) = deadline {
            tables.remove(&DEADLINES, &(deadline, hash));
        }
        let end = deadline.map_or(end, |deadline| deadline.min(end));
        tables.put(&DEADLINES, &(end, hash), &());
        tables.put(&GRACES, &(id, hash), &end);
    }
}

/// When this secret stops working; `None` if it is the current one.
pub(super) fn deadline(tables: &impl Readable, id: u64, hash: Hash) -> Option<Millis> {
    tables.get(&GRACES, &(id, hash))
}

pub(super) fn end(tables: &mut Tables<'_>, id: u64, hash: Hash) {
    let deadline = deadline(tables, id, hash);
    tables.check(deadline.is_some(), "every old secret has a grace period");
    tables.remove(&GRACES, &(id, hash));
    forget(tables, hash, deadline);
}

pub(super) fn end_all(tables: &mut Tables<'_>, id: u64) {
    for (hash, _) in old_secrets(tables, id) {
        end(tables, id, hash);
    }
}

fn old_secrets(tables: &Tables<'_>, id: u64) -> Vec<(Hash, Millis)> {
    let first = (id, Hash([0; 32]));
    let last = (id, Hash([u8::MAX; 32]));
    let mut found = Vec::new();
    tables.range(&GRACES, (Bound::Included(&first), Bound::Included(&last)), |(_, hash), deadline| {
        found.push((hash, deadline));
        ControlFlow::Continue(())
    });
    found
}
