//! How a client asks for a lock.

use std::time::Duration;

use quorate_services::locks::{DEFAULT_TTL_MS, SHARED};

use super::lease::Lease;

/// The default TTL of a lock's lease.
pub const DEFAULT_TTL: Duration = Duration::from_millis(DEFAULT_TTL_MS);

/// The options of [`Client::lock_with`](crate::Client::lock_with). By default, the lock is exclusive,
/// and the client waits for it without a limit, unless no server has ever answered within 60 s.
#[derive(Debug, Clone)]
#[must_use]
pub struct LockOptions {
    pub(super) permits: u32,
    pub(super) ttl: Duration,
    /// `None` if the caller has set none.
    pub(super) wait: Option<Duration>,
    pub(super) value: String,
    pub(super) lease: Option<Lease>,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self { permits: 1, ttl: DEFAULT_TTL, wait: None, value: String::new(), lease: None }
    }
}

impl LockOptions {
    /// Takes the lock as a reader, together with up to 4,095 other readers.
    pub fn shared(self) -> Self {
        self.permits(SHARED)
    }

    /// Takes one of `permits` permits, from 1 to 4,096. Only callers that state the same number hold
    /// the lock together.
    pub fn permits(self, permits: u32) -> Self {
        Self { permits, ..self }
    }

    /// How long the lock outlives a holder that has died: 1 s to 24 h. The holder loses the lock if it
    /// cannot renew it for that long. The default is [`DEFAULT_TTL`], 10 s.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// The longest time to wait for the lock. With zero, the client only tries. With [`Duration::MAX`], it
    /// also waits for a cluster that has never answered.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    /// A text of at most 1 KiB that others can read, such as the holder's address.
    pub fn value(self, value: impl Into<String>) -> Self {
        Self { value: value.into(), ..self }
    }

    /// Lets the lock belong to this lease, with its TTL. By default, the client manages a lease.
    pub fn lease(self, lease: &Lease) -> Self {
        Self { lease: Some(lease.clone()), ..self }
    }
}
