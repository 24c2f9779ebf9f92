//! The peers that have sent a request since the last look.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use quorate_storage::raft_types::NodeId;

#[derive(Default)]
pub(crate) struct Callers(Mutex<BTreeSet<NodeId>>);

impl Callers {
    pub(crate) fn note(&self, id: NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
    }

    pub(super) fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
