//! One primary per term.

use std::collections::BTreeMap;

use quorate_storage::raft_types::NodeId;

use crate::world::Broken;

/// The winner of each term. A server that has lost its disk is another node.
#[derive(Default)]
pub(super) struct Primaries(BTreeMap<u64, (&'static str, NodeId)>);

impl Primaries {
    pub(super) fn note(&mut self, server: &'static str, node: NodeId, term: u64) -> Result<(), Broken> {
        let (other, first) = *self.0.entry(term).or_insert((server, node));
        if first == node {
            return Ok(());
        }
        let detail = format!("{other} (node {first}) and {server} (node {node}) both won term {term}");
        Err(Broken::new("one primary per term", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_winner_of_a_term_is_rejected() {
        let mut primaries = Primaries::default();
        for (server, node, term) in [("S1", 1, 1), ("S2", 2, 2), ("S2", 2, 2)] {
            assert_eq!(primaries.note(server, node, term), Ok(()));
        }
        assert!(primaries.note("S1", 1, 2).is_err());
    }
}
