//! Moves leadership away from a primary to which the others cannot connect.
//!
//! A firewall or an outdated DNS record can block the connections to a server, but not those from it.
//! Its heartbeats then prevent an election, although no follower can forward a request. All voters
//! ping each other every second, so such a primary notices that it gets no requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::leadership::Leadership;
use crate::node::shared::core::Core;

const INTERVAL: Duration = Duration::from_secs(1);
/// A dead voter delays the pings by up to three intervals. The watch counts intervals instead of time,
/// so that a pause of this server does not look like silence.
const SILENT_INTERVALS: usize = 5;

pub(crate) async fn watch(core: Arc<Core>, leadership: Arc<Leadership>) {
    'watch: loop {
        let mut silent = core.voters();
        let mut quorum_is_silent = || {
            let callers = leadership.callers.take();
            silent.retain(|id| *id != core.id && !callers.contains(id));
            let is_silent = |voters: &BTreeSet<_>| 2 * voters.intersection(&silent).count() > voters.len();
            core.working_leader() == Some(core.id) && core.voter_sets().iter().all(is_silent)
        };
        for _ in 0..SILENT_INTERVALS {
            core.pace(INTERVAL).await;
            if !quorum_is_silent() {
                continue 'watch;
            }
        }
        let Some(successor) = leadership.successor().await else { continue };
        // The others may have been blocked until now.
        tokio::time::sleep(INTERVAL).await;
        if quorum_is_silent() {
            leadership.step_down(successor, "the others cannot connect to this server").await;
        }
    }
}
