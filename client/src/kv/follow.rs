//! Keeps a copy of the keys with a prefix. It asks for their changes only when its caller is ready for them.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_services::kv::Changed;
use tokio::time::{Instant, timeout_at};

use super::parts::{KvParts, TOO_FAST};
use crate::error::{Error, Failure};
use crate::{Client, ReadLevel, Result, long_poll, waiting};

/// The code of the error after [`KvFollow::max_silence`].
const UNCONFIRMED: &str = "unconfirmed";

/// The new values of some keys, by name. `None` means that the key was deleted, or has expired.
pub type KeyChanges = BTreeMap<String, Option<Vec<u8>>>;

/// The result of [`Kv::follow`](super::Kv::follow). It only works while you await one of its methods.
#[derive(Debug)]
pub struct KvFollow {
    client: Client,
    prefix: String,
    parts: KvParts,
    max_silence: Option<Duration>,
    /// What the caller has seen.
    keys: BTreeMap<String, Vec<u8>>,
    /// When the request began that last confirmed `keys`.
    confirmed: Option<Instant>,
    /// When the current silence becomes an error. It outlasts a dropped call.
    deadline: Option<Instant>,
    /// The parts of an unfinished state.
    pending: KeyChanges,
}

impl KvFollow {
    pub(super) fn new(client: &Client, prefix: &str) -> Self {
        Self {
            client: client.clone(),
            prefix: prefix.to_owned(),
            parts: KvParts::of_prefix(client, prefix, ReadLevel::Linearizable),
            max_silence: None,
            keys: BTreeMap::new(),
            confirmed: None,
            deadline: None,
            pending: KeyChanges::new(),
        }
    }

    /// Makes a call fail with the code `unconfirmed` if no quorum confirms the state for this long. The next call
    /// waits again.
    #[must_use]
    pub fn max_silence(self, limit: Duration) -> Self {
        Self { max_silence: Some(limit), ..self }
    }

    /// The time since a quorum last confirmed the state that you have; `None` before the first result.
    pub fn age(&self) -> Option<Duration> {
        self.confirmed.map(|at| at.elapsed())
    }

    /// The first call returns all current keys, which may be none. Each later call returns the keys that have
    /// changed since. After each call, the caller has the current state, so the keys of a transaction or an
    /// atomic batch come together. Changes between two calls come as one.
    ///
    /// It waits without a time limit, also through an outage. If you drop the future, no change is lost.
    ///
    /// # Errors
    /// After [`Self::max_silence`], and with the refusal `too_fast`; you can call it again after both. Otherwise
    /// only if a retry cannot help, for example because the token was revoked.
    pub async fn next(&mut self) -> Result<KeyChanges> {
        let is_first = self.confirmed.is_none();
        loop {
            let changes = self.confirm().await?;
            if is_first || !changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// Like [`Self::next`], but also returns, without keys, when a quorum confirms that nothing has changed. That
    /// happens about once a second.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn confirm(&mut self) -> Result<KeyChanges> {
        let Some(limit) = self.max_silence else { return self.outlast_outage().await };
        let now = Instant::now();
        // A caller who was busy for the whole limit must still give a healthy cluster the time to answer.
        let since = self.confirmed.unwrap_or(now);
        let first_deadline = || since.checked_add(limit).map(|deadline| deadline.max(now + limit / 2));
        // A deadline that has passed between two calls says nothing about the cluster.
        self.deadline = self.deadline.filter(|deadline| *deadline + limit / 2 > now).or_else(first_deadline);
        let Some(deadline) = self.deadline else { return self.outlast_outage().await };
        let confirmed = timeout_at(deadline, self.outlast_outage()).await;
        self.deadline = None;
        let Ok(changes) = confirmed else {
            self.deadline = Instant::now().checked_add(limit);
            return Err(unconfirmed(&self.prefix, self.age().unwrap_or(limit)));
        };
        changes
    }

    pub(super) fn confirmed(&self) -> Option<Instant> {
        self.confirmed
    }

    pub(super) async fn outlast_outage(&mut self) -> Result<KeyChanges> {
        loop {
            match self.pull().await {
                Err(error) if !waiting::is_final(&self.client, &error) => {
                    waiting::warn_and_pause(&self.prefix, &error).await;
                }
                pulled => return pulled,
            }
        }
    }

    /// Reads parts until they are one state.
    pub(super) async fn pull(&mut self) -> Result<KeyChanges> {
        loop {
            let slice = long_poll::slice(self.client.open_polls());
            let wait = self.max_silence.map_or(slice, |limit| slice.min(limit / 4));
            // A caller who drops each call sooner than the server answers would never get a confirmation.
            let is_overdue = self.age().is_some_and(|age| age > 2 * wait);
            let begun = Instant::now();
            let part = self.parts.poll(if is_overdue { Duration::ZERO } else { wait }).await;
            if part.as_ref().is_err_and(|error| error.is_refusal(TOO_FAST)) {
                self.pending.clear();
            }
            if let Some(changes) = self.add(part?) {
                self.confirmed = Some(begun);
                return Ok(changes);
            }
        }
    }

    /// Returns the changes, if the part completes a state.
    fn add(&mut self, part: Changed) -> Option<KeyChanges> {
        if part.all {
            self.pending = self.keys.keys().map(|key| (key.clone(), None)).collect();
        }
        self.pending.extend(part.keys.iter().map(|row| (row.key.clone(), row.bytes().map(<[u8]>::to_vec))));
        if part.next.is_some() {
            return None;
        }
        let mut changes = std::mem::take(&mut self.pending);
        changes.retain(|key, value| match value {
            Some(value) => self.keys.insert(key.clone(), value.clone()).as_ref() != Some(value),
            None => self.keys.remove(key).is_some(),
        });
        Some(changes)
    }
}

/// The error for keys that no quorum has confirmed for the time `age`.
pub(super) fn unconfirmed(prefix: &str, age: Duration) -> Error {
    Error::NotApplied(Box::new(Failure {
        cause: format!("no quorum has confirmed the keys with the prefix {prefix:?} for {age:.1?}"),
        changes: false,
        code: Some(UNCONFIRMED.to_owned()),
        reached: true,
        tried: Vec::new(),
        attempts: 0,
        timed_out: true,
        next: "they may be outdated; check the cluster with `quorate doctor`",
    }))
}
