//! Equal hashes at equal revisions: on all servers, and before and after a restart.

use std::collections::BTreeMap;

use crate::world::Broken;

/// For each revision, the first state hash that was seen, and its server.
#[derive(Default)]
pub(super) struct Hashes(BTreeMap<u64, (u128, &'static str)>);

impl Hashes {
    pub(super) fn note(&mut self, server: &'static str, revision: u64, hash: u128) -> Result<(), Broken> {
        let (first, other) = *self.0.entry(revision).or_insert((hash, server));
        if first == hash {
            return Ok(());
        }
        let detail =
            format!("at revision {revision}, {other} had {first:032x}, and {server} has {hash:032x}");
        Err(Broken::new("equal hashes at equal revisions", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_hash_for_a_revision_is_rejected() {
        let mut hashes = Hashes::default();
        for (server, revision, hash) in [("S1", 1, 0xa), ("S1", 2, 0xb), ("S2", 1, 0xa)] {
            assert_eq!(hashes.note(server, revision, hash), Ok(()));
        }
        assert!(hashes.note("S2", 2, 0xc).is_err());
    }
}
