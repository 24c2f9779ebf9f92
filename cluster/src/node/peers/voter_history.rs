//! The addresses that the voters have had, in the file `DIR/node/former-peers`.
//!
//! A backup may list any of them. No newer backup outdates one: the old machines may read another location,
//! a mirror, or a directory of their own.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_service::codec;
use quorate_storage::fence::NODE;
use quorate_storage::files;
use quorate_storage::state_machine::State;
use serde::{Deserialize, Serialize};

/// Maximum number of sets. The oldest is dropped first.
const MAX_SETS: usize = 32;

/// The peer addresses of the voters at one moment.
pub(crate) type Voters = BTreeSet<String>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoterHistory {
    /// The file stays when its directory joins another cluster.
    cluster_id: String,
    /// The oldest first.
    pub(crate) sets: Vec<Voters>,
}

impl VoterHistory {
    pub(super) fn record(&mut self, voters: Voters) {
        self.sets.retain(|set| *set != voters);
        self.sets.push(voters);
        self.trim();
    }

    /// Adds what another member remembers.
    pub(super) fn inherit(&mut self, mut sets: Vec<Voters>) {
        sets.retain(|set| !self.sets.contains(set));
        self.sets.splice(..0, sets);
        self.trim();
    }

    fn trim(&mut self) {
        self.sets.drain(..self.sets.len().saturating_sub(MAX_SETS));
    }

    /// The addresses at which empty peers could miss the cluster. They ask the members in their backup, so a
    /// set is harmless while each majority of the `voters` includes one of its servers.
    pub(super) fn abandoned(&self, voters: &Voters) -> Voters {
        let sets = self.sets.iter().filter(|set| voters.difference(set).count() > voters.len() / 2);
        sets.flat_map(|set| set.difference(voters)).cloned().collect()
    }

    pub(crate) async fn load(state: &State, cluster_id: &str) -> Self {
        let (fs, file) = (Arc::clone(state.fs()), path(state));
        let read = move || codec::decode::<Self>(&fs.read(&file)?).map_err(io::Error::other);
        match state.blocking().run(read).await.flatten() {
            Ok(stored) if stored.cluster_id == cluster_id => return stored,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, file = %path(state).display(), "cannot read the voters' former addresses");
            }
            _ => {}
        }
        Self { cluster_id: cluster_id.to_owned(), sets: Vec::new() }
    }

    pub(super) async fn store(&self, state: &State) -> io::Result<()> {
        let (fs, file, record) = (Arc::clone(state.fs()), path(state), codec::encode(self));
        state.blocking().run(move || files::write_with_parent(&*fs, &file, &record)).await.flatten()
    }
}

fn path(state: &State) -> PathBuf {
    state.dir().join(NODE).join("former-peers")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an address.
    fn voters(letters: &str) -> Voters {
        letters.chars().map(String::from).collect()
    }

    /// Returns the abandoned addresses after the change.
    fn after(history: &mut VoterHistory, letters: &str) -> String {
        history.record(voters(letters));
        history.abandoned(&voters(letters)).into_iter().collect()
    }

    #[test]
    fn addresses_are_abandoned_when_a_majority_can_run_without_them() {
        let history = &mut VoterHistory::default();
        assert_eq!(after(history, "abc"), "");
        assert_eq!(after(history, "xbc"), "", "a restore asks b and c");
        assert_eq!(after(history, "xyc"), "ab");
        assert_eq!(after(history, "xyz"), "abc");
        assert_eq!(after(history, "abc"), "xyz");
    }

    #[test]
    fn a_new_member_inherits_the_addresses_from_before_its_time() {
        let (old, new) = (&mut VoterHistory::default(), &mut VoterHistory::default());
        after(old, "abc");
        after(old, "xyz");
        after(new, "xyz");
        new.inherit(old.sets.clone());
        assert_eq!(new, old);
        assert_eq!(after(new, "uvw"), "abcxyz");
    }

    #[test]
    fn only_different_sets_displace_the_oldest() {
        let history = &mut VoterHistory::default();
        after(history, "~");
        for letters in ["1", "2"].repeat(MAX_SETS) {
            assert!(after(history, letters).contains('~'));
        }
        for letter in 'A'..='z' {
            after(history, &letter.to_string());
        }
        history.inherit(vec![voters("~")]);
        assert_eq!(history.sets.len(), MAX_SETS);
        assert!(!after(history, "z").contains('~'));
    }
}
