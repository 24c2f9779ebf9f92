//! Encodes the entries of a primary, with a dry run if they can reach a user's code.

use std::io;

use quorate_machine::delta::{Command, Header, encode_entry_with};

use super::State;
use crate::raft_types::Deltas;

impl State {
    /// Encodes the next entry. The entries must enter the log in the order of these calls.
    ///
    /// # Errors
    /// As [`Self::read`], and if a replica could not apply the entry. The node must then stop.
    pub fn propose<'a>(
        &self,
        header: Header,
        commands: impl Iterator<Item = &'a Command> + Clone,
    ) -> io::Result<Deltas> {
        if !self.registry().has_dry_runs() {
            return Ok(Deltas(encode_entry_with(header, commands)));
        }
        self.replica()?.propose(header, commands, &|| self.step()).map(Deltas)
    }

    /// Forgets an entry from [`Self::propose`] that the log has not taken.
    pub fn withdraw(&self, entry: &Deltas) {
        // An unusable state gets no further entries.
        if let Ok(mut replica) = self.replica() {
            replica.withdraw(&entry.0);
        }
    }
}
