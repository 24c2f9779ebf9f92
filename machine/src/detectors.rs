//! The addresses of each node's fault detectors and manager, by the node id of its server.
//!
//! The machine does not know the membership. So each update also names the rows of servers that are
//! no longer members, and readers ignore such rows until then.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use quorate_service::tables::{Table, Tables};
use quorate_service::{Readable, Refusal};
use serde::{Deserialize, Serialize};

/// Maximum number of rows.
pub const MAX_NODES: usize = 256;
/// Maximum length of a URL, in bytes. The longest host name fits.
pub const MAX_URL_BYTES: usize = 300;

const DETECTORS: Table<u64, Addresses> = Table::new("detectors");

/// The URLs of one node's detectors and manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The local fault detector.
    pub lfd: String,
    /// The global fault detector.
    pub gfd: String,
    /// The replication manager.
    pub rm: String,
}

/// A change of the table. It is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The node id of the server whose row is set.
    pub node_id: u64,
    /// The new content of the row.
    pub addresses: Addresses,
    /// The node ids of former members, whose rows are deleted.
    pub removed: Vec<u64>,
}

pub(crate) fn all(tables: &impl Readable) -> BTreeMap<u64, Addresses> {
    let mut found = BTreeMap::new();
    tables.range(&DETECTORS, (Bound::Unbounded, Bound::Unbounded), |node_id, addresses| {
        found.insert(node_id, addresses);
        ControlFlow::Continue(())
    });
    found
}

pub(crate) fn update(tables: &mut Tables<'_>, update: &Update) -> Result<(), Refusal> {
    let Update { node_id, addresses, removed } = update;
    let Addresses { lfd, gfd, rm } = addresses;
    if [lfd, gfd, rm].iter().any(|url| url.len() > MAX_URL_BYTES) {
        let text = format!("the URL of a detector has at most {MAX_URL_BYTES} bytes; use a shorter one");
        return Err(Refusal::new("url_too_long", text));
    }
    let others = all(tables).into_keys().filter(|id| id != node_id);
    let (removed, kept): (Vec<u64>, Vec<u64>) = others.partition(|id| removed.contains(id));
    if kept.len() >= MAX_NODES {
        let text = format!("the cluster already has {MAX_NODES} nodes; remove one first");
        return Err(Refusal::new("too_many_nodes", text));
    }
    removed.iter().for_each(|id| tables.remove(&DETECTORS, id));
    tables.put(&DETECTORS, node_id, addresses);
    Ok(())
}

/// Forgets the nodes of the predecessor. None of their node ids exists in the new cluster.
pub(crate) fn clear(tables: &mut Tables<'_>) {
    for node_id in all(tables).into_keys() {
        tables.remove(&DETECTORS, &node_id);
    }
}

#[cfg(test)]
mod tests {
    use quorate_service::tables::{MemRows, Scratch};

    use super::*;

    fn of(node_id: u64, url: &str, removed: &[u64]) -> Update {
        let addresses = Addresses { lfd: url.to_owned(), gfd: url.to_owned(), rm: url.to_owned() };
        Update { node_id, addresses, removed: removed.to_vec() }
    }

    #[test]
    fn the_table_is_bounded_and_former_members_make_room() {
        let mut rows = MemRows::default();
        let scratch = Scratch::default();
        let mut tables = Tables::new(&mut rows, &scratch, "system");
        let last = MAX_NODES as u64;
        for node_id in 1..=last {
            update(&mut tables, &of(node_id, "a", &[])).unwrap();
        }
        let full = all(&tables);
        for refused in [of(last + 1, "a", &[last + 2]), of(1, &"a".repeat(MAX_URL_BYTES + 1), &[2])] {
            update(&mut tables, &refused).unwrap_err();
            assert_eq!(all(&tables), full);
        }
        update(&mut tables, &of(1, "b", &[])).unwrap();
        update(&mut tables, &of(last + 1, "c", &[2, 3])).unwrap();
        let rows = all(&tables);
        assert_eq!((rows.len(), &*rows[&1].lfd, &*rows[&(last + 1)].lfd), (MAX_NODES - 1, "b", "c"));
        assert!(!rows.contains_key(&2) && !rows.contains_key(&3));
    }
}
