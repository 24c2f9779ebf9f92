//! Reads `GET /v1/kv/changes`, on which lists, followers and waits are built.

use std::time::Duration;

use quorate_service::Service as _;
use quorate_services::kv::{self, Changed};

use crate::request::KV_CHANGES;
use crate::{Client, ReadLevel, Result};

/// The refusal for keys that change faster than they arrive.
pub(super) const TOO_FAST: &str = "too_fast";

/// The result of [`Kv::parts`](super::Kv::parts).
#[derive(Debug)]
pub struct KvParts {
    /// The parameter `prefix` or `key`.
    selector: (&'static str, String),
    client: Client,
    level: ReadLevel,
    /// The revision of the last whole state; 0 before the first.
    since: u64,
    /// Continues an unfinished state.
    cursor: Option<String>,
}

impl KvParts {
    pub(super) fn of_prefix(client: &Client, prefix: &str, level: ReadLevel) -> Self {
        Self {
            selector: ("prefix", prefix.to_owned()),
            client: client.clone(),
            level,
            since: 0,
            cursor: None,
        }
    }

    pub(super) fn of_key(client: &Client, key: &str, since: u64) -> Self {
        Self {
            selector: ("key", key.to_owned()),
            since,
            ..Self::of_prefix(client, "", ReadLevel::Linearizable)
        }
    }

    /// Returns the next part. If it has no `next`, the parts so far are one state, and further parts have the
    /// changes since then.
    ///
    /// # Errors
    /// As [`Client::query`]. The next call continues at the same place. The refusal `too_fast` means that the
    /// keys change faster than they arrive. Drop the unfinished parts then: the next call begins them again.
    pub async fn next(&mut self) -> Result<Changed> {
        self.poll(Duration::ZERO).await
    }

    /// Like [`Self::next`], but the server waits for a change.
    pub(super) async fn poll(&mut self, wait: Duration) -> Result<Changed> {
        let since = self.since.to_string();
        let position = match &self.cursor {
            Some(cursor) => ("cursor", cursor.as_str()),
            None => ("since", since.as_str()),
        };
        let params = [(self.selector.0, self.selector.1.as_str()), position];
        let client = &self.client;
        let reply = if wait.is_zero() || self.since == 0 || self.cursor.is_some() {
            client.query::<Changed>(kv::Kv::NAME, KV_CHANGES, &params, self.level).await
        } else {
            client.long_poll_until(kv::Kv::NAME, KV_CHANGES, &params, wait, Changed::has_news).await
        };
        if reply.as_ref().is_err_and(|error| error.is_refusal(TOO_FAST)) {
            self.cursor = None;
        }
        let reply = reply?;
        self.cursor.clone_from(&reply.data.next);
        if self.cursor.is_none() {
            self.since = reply.data.revision;
        }
        Ok(reply.data)
    }
}
