//! What a client has learned about one address.

use std::time::Duration;

use tokio::time::Instant;

/// The time limit of a probe. It doubles with each probe in a row, up to [`PROBE_DOUBLINGS`] times.
pub(crate) const PROBE_LIMIT: Duration = Duration::from_secs(1);
const PROBE_DOUBLINGS: u32 = 3;
/// The pause between two probes of an address.
const PROBE_PAUSE: Duration = Duration::from_millis(200);
/// The pause after a certificate that is not trusted. That rarely changes, and each probe costs a handshake.
const DISTRUST_PAUSE: Duration = Duration::from_secs(5);

/// The result of the last attempt or probe.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Last {
    Answered,
    /// It failed without a timeout, so another attempt costs little.
    Failed,
    /// It timed out, or the first probe has no answer yet.
    #[default]
    Silent,
    /// A server of the cluster with this id answered.
    Foreign(String),
}

/// The record of an address that the client has contacted.
#[derive(Debug, Default)]
pub(super) struct Contact {
    pub(super) last: Last,
    /// Whether the last cluster that answered here was the client's.
    pub(super) is_proven: bool,
    /// The time of the last recorded answer, until the server is taken for hung.
    pub(super) answered_at: Option<Instant>,
    probes: u32,
    /// A time instead of a flag, because a probe can be cancelled.
    next_probe: Option<Instant>,
}

impl Contact {
    pub(super) fn answered() -> Self {
        Self { last: Last::Answered, is_proven: true, answered_at: Some(Instant::now()), ..Self::default() }
    }

    /// Returns the time limit of a new probe, unless one is running or has just ended.
    pub(super) fn begin_probe(&mut self) -> Option<Duration> {
        let now = Instant::now();
        if self.next_probe.is_some_and(|next| now < next) {
            return None;
        }
        let limit = PROBE_LIMIT * (1 << self.probes);
        (self.probes, self.next_probe) = (PROBE_DOUBLINGS.min(self.probes + 1), Some(now + limit));
        Some(limit)
    }

    pub(super) fn end_probe(&mut self, is_distrusted: bool) {
        self.next_probe = Some(Instant::now() + if is_distrusted { DISTRUST_PAUSE } else { PROBE_PAUSE });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_whose_certificate_is_not_trusted_is_rarely_probed() {
        let mut contact = Contact::default();
        contact.end_probe(false);
        tokio::time::advance(PROBE_PAUSE).await;
        assert!(contact.begin_probe().is_some());
        contact.end_probe(true);
        tokio::time::advance(10 * PROBE_PAUSE).await;
        assert!(contact.begin_probe().is_none());
        tokio::time::advance(DISTRUST_PAUSE).await;
        assert!(contact.begin_probe().is_some());
    }
}
