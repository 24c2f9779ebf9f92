//! A local map of the keys with a prefix, which a task keeps current.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::follow::{KeyChanges, KvFollow, unconfirmed};
use super::parts::TOO_FAST;
use crate::{Error, Result};

/// The values of keys, by name.
pub type KeyValues = BTreeMap<String, Vec<u8>>;

/// The result of [`Kv::mirror`](super::Kv::mirror). Its reads send no request. Dropping it ends its task.
#[derive(Debug)]
pub struct KvMirror {
    prefix: String,
    max_silence: Option<Duration>,
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

#[derive(Debug)]
struct State {
    keys: Arc<KeyValues>,
    confirmed: Instant,
    /// Why the last pull has failed.
    failure: Option<Error>,
}

impl State {
    fn apply(&mut self, changes: KeyChanges, follow: &KvFollow) {
        self.failure = None;
        self.confirmed = follow.confirmed().unwrap_or(self.confirmed);
        for (key, value) in changes {
            let keys = Arc::make_mut(&mut self.keys);
            match value {
                Some(value) => keys.insert(key, value),
                None => keys.remove(&key),
            };
        }
    }
}

impl KvMirror {
    pub(super) async fn start(
        mut follow: KvFollow,
        prefix: &str,
        max_silence: Option<Duration>,
    ) -> Result<Self> {
        let mut first = State { keys: Arc::default(), confirmed: Instant::now(), failure: None };
        first.apply(follow.pull().await?, &follow);
        let state = Arc::new(Mutex::new(first));
        let task = tokio::spawn(keep_current(follow, Arc::clone(&state)));
        Ok(Self { prefix: prefix.to_owned(), max_silence, state, task })
    }

    /// Returns the value of a key, by its whole name.
    ///
    /// # Errors
    /// As [`Self::snapshot`].
    pub fn get(&self, key: &str) -> Result<Option<Vec<u8>>> {
        self.read(|keys| keys.get(key).cloned())
    }

    /// Returns all keys, as one state that no longer changes.
    ///
    /// # Errors
    /// For good, if a retry cannot help the task, for example because the token was revoked. With the code
    /// `unconfirmed`, while the [age](Self::age) exceeds the mirror's `max_silence`. With the refusal
    /// `too_fast`, while the keys change faster than they arrive.
    pub fn snapshot(&self) -> Result<Arc<KeyValues>> {
        self.read(Arc::clone)
    }

    /// The time since a quorum last confirmed the keys.
    pub fn age(&self) -> Duration {
        self.state.lock().confirmed.elapsed()
    }

    fn read<R>(&self, read: impl FnOnce(&Arc<KeyValues>) -> R) -> Result<R> {
        let state = self.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        let age = state.confirmed.elapsed();
        // The task also ends with its runtime.
        if self.task.is_finished() || self.max_silence.is_some_and(|limit| age > limit) {
            return Err(unconfirmed(&self.prefix, age));
        }
        Ok(read(&state.keys))
    }
}

impl Drop for KvMirror {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn keep_current(mut follow: KvFollow, state: Arc<Mutex<State>>) {
    loop {
        match follow.outlast_outage().await {
            Ok(changes) => state.lock().apply(changes, &follow),
            Err(error) if error.is_refusal(TOO_FAST) => state.lock().failure = Some(error),
            Err(error) => return state.lock().failure = Some(error),
        }
    }
}
