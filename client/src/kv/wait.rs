//! Waits for a change of one key.

use std::time::Duration;

use tokio::time::Instant;

use super::{Kv, KvEntry, KvParts};
use crate::{Result, long_poll, waiting};

/// The result of [`Kv::wait`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvWaited {
    /// The key was created, or has another value.
    Changed(KvEntry),
    /// The key was deleted, or has expired.
    Deleted,
    /// A quorum has confirmed that nothing happened until the timeout.
    Unchanged,
}

impl Kv {
    /// Waits until the value of a key changes after the revision `after`. Pass the `mod_revision` that you have
    /// read, or 0 if the key was absent. A new TTL alone, or a write of the same value, is no change.
    ///
    /// ```no_run
    /// # async fn example(kv: quorate_client::Kv) -> quorate_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// use quorate_client::KvWaited;
    ///
    /// let revision = kv.entry("leader").await?.and_then(|entry| entry.mod_revision).unwrap_or(0);
    /// match kv.wait("leader", revision, Duration::from_secs(10)).await? {
    ///     KvWaited::Changed(entry) => println!("{:?} leads", entry.value),
    ///     KvWaited::Deleted => println!("nobody leads"),
    ///     KvWaited::Unchanged => {}
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::query`](crate::Client::query), also while it waits: it fails if no quorum answers within the
    /// client's time limit.
    pub async fn wait(&self, key: &str, after: u64, timeout: Duration) -> Result<KvWaited> {
        let begun = Instant::now();
        let mut parts = KvParts::of_key(&self.client, key, after);
        loop {
            let left = timeout.saturating_sub(begun.elapsed());
            let wait = left.min(long_poll::slice(self.client.open_polls()));
            let changed = match parts.poll(wait).await {
                Err(error) if error.awaits_token() && begun.elapsed() < timeout => {
                    waiting::pause(&error).await;
                    continue;
                }
                changed => changed?,
            };
            if let Some(row) = changed.keys.first() {
                match KvEntry::of(row) {
                    Some(entry) => return Ok(KvWaited::Changed(entry)),
                    None if after > 0 => return Ok(KvWaited::Deleted),
                    None => {}
                }
            }
            if begun.elapsed() >= timeout {
                return Ok(KvWaited::Unchanged);
            }
        }
    }
}
