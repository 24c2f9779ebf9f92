//! Remembers the clusters that have called this empty server, because a voter of theirs had its address.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::loss::{IF_IT_LIVES, LONG_SILENCE};
use crate::transport::frame::ClusterId;
use crate::transport::server::hex;

/// Maximum number of clusters that are remembered.
const MAX_CLUSTERS: usize = 64;

/// The last call of each cluster, by its id.
#[derive(Default)]
pub(super) struct Calls(Mutex<BTreeMap<String, Call>>);

struct Call {
    peer: String,
    at: Instant,
}

impl Calls {
    pub(super) fn note(&self, cluster: &ClusterId, peer: String) {
        let (mut calls, id) = (self.recent(), hex(cluster));
        if calls.len() < MAX_CLUSTERS || calls.contains_key(&id) {
            calls.insert(id, Call { peer, at: Instant::now() });
        }
    }

    /// Fails if the cluster has called lately.
    pub(super) fn check_silent(&self, cluster_id: &str) -> Result<(), String> {
        match self.recent().get(cluster_id) {
            Some(Call { peer, .. }) => Err(format!(
                "cluster {cluster_id} is not lost: it has moved, and a member has called from {peer:?}. The restore \
                 begins when it has been silent for {} s. {IF_IT_LIVES}",
                LONG_SILENCE.as_secs()
            )),
            None => Ok(()),
        }
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<String, Call>> {
        let mut calls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        calls.retain(|_, call| call.at.elapsed() < LONG_SILENCE);
        calls
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_holds_back_only_its_own_cluster_and_only_for_a_while() {
        let calls = Calls::default();
        calls.note(&[1; 16], "new:1".to_owned());
        assert!(calls.check_silent(&hex(&[1; 16])).unwrap_err().contains("new:1"));
        assert!(calls.check_silent(&hex(&[2; 16])).is_ok());
        tokio::time::advance(LONG_SILENCE).await;
        assert!(calls.check_silent(&hex(&[1; 16])).is_ok());
    }
}
