//! Time limits. The cases need no fast machine; `scripts/soak/client-stalls.sh` also judges their speed.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_harness::{Cluster, POLL};

use super::state::read;

/// About 8 s on an idle machine.
const TICKS: u32 = 70;

/// Polls for something that a client must do well before an idle connection times out. Time counts
/// in linearizable reads, so the limit grows with the machine's load.
pub(super) async fn promptly(
    cluster: &Cluster,
    what: &str,
    mut probe: impl AsyncFnMut() -> Result<(), String>,
) {
    for _ in 0..TICKS {
        for _ in 0..4 {
            if probe().await.is_ok() {
                return;
            }
            tokio::time::sleep(POLL).await;
        }
        read(cluster, "tick").await;
    }
    assert_eq!(probe().await, Ok(()), "waiting until {what}");
}

/// The longest delay of each client.
#[derive(Debug, Default)]
pub(super) struct Delays(BTreeMap<String, Duration>);

impl Delays {
    pub(super) fn record(&mut self, client: &str, delay: Duration) {
        let longest = self.0.entry(client.to_owned()).or_default();
        *longest = delay.max(*longest);
    }

    /// Prints the delays. With `QUORATE_TEST_TIMED`, asserts that none exceeds `limit`.
    pub(super) fn judge(&self, what: &str, limit: Duration) {
        println!("{what}: {:.2?}", self.0);
        let is_timed = std::env::var_os("QUORATE_TEST_TIMED").is_some();
        assert!(!is_timed || self.0.values().all(|delay| *delay <= limit), "{what} exceeds {limit:?}");
    }
}
