//! Removed servers that are still running (strays). They ask the primary whether they are members.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_storage::raft_types::{NodeId, NodeInfo};
use tokio::time::Instant;

/// A stray that has not asked for this long counts as stopped.
const STRAY_FOR: Duration = Duration::from_secs(10);
/// Maximum number of strays that are remembered.
const MAX_STRAYS: usize = 64;

/// The strays, with the time of each one's last request.
#[derive(Default)]
pub(super) struct Strays(Mutex<BTreeMap<NodeId, (NodeInfo, Instant)>>);

impl Strays {
    /// Records a request from a stray.
    pub(super) fn note(&self, id: NodeId, info: NodeInfo) {
        let mut strays = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        strays.retain(|_, (_, at)| at.elapsed() < STRAY_FOR);
        if strays.len() < MAX_STRAYS || strays.contains_key(&id) {
            strays.insert(id, (info, Instant::now()));
        }
    }

    /// Removes a server that is a member again.
    pub(super) fn forget(&self, id: NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
    }

    /// Returns the names of the strays that are still running.
    pub(super) fn names(&self) -> Vec<String> {
        let strays = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = strays.values().filter(|(_, at)| at.elapsed() < STRAY_FOR);
        recent.map(|(info, _)| info.name.clone()).collect()
    }

    /// Returns the newest stray with the given name.
    pub(super) fn named(&self, name: &str) -> Option<(NodeId, NodeInfo)> {
        let strays = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let named = |(info, at): &(NodeInfo, Instant)| info.name == name && at.elapsed() < STRAY_FOR;
        strays.iter().rev().find(|(_, stray)| named(stray)).map(|(id, (info, _))| (*id, info.clone()))
    }
}
