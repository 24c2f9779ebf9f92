//! Keeps a copy of the keys with a prefix, from a watch of the service `kv`.

use std::collections::BTreeMap;

use quorate_service::Service as _;
use quorate_services::kv::{self, Changes};
use serde::Deserialize as _;

use crate::{Client, Position, Result, Watch, waiting};

/// The new values of some keys, by name. `None` means that the key was deleted, or has expired.
pub type KeyChanges = BTreeMap<String, Option<Vec<u8>>>;

/// The result of [`Kv::follow`](super::Kv::follow). It only works in [`KvFollow::next`].
#[derive(Debug)]
pub struct KvFollow {
    client: Client,
    prefix: String,
    watch: Watch,
    /// What the caller has seen; `None` before the first state.
    keys: Option<BTreeMap<String, Vec<u8>>>,
    /// The parts of an unfinished group.
    parts: KeyChanges,
}

impl KvFollow {
    pub(super) fn new(client: &Client, prefix: &str) -> Self {
        let watch = client.watch_prefix(kv::Kv::NAME, prefix, Some(Position::after(0)));
        Self {
            client: client.clone(),
            prefix: prefix.to_owned(),
            watch,
            keys: None,
            parts: KeyChanges::new(),
        }
    }

    /// The first call returns all current keys, which may be none. Each later call returns the keys that have
    /// changed since. After each call, the caller has the state at one revision, so the keys of a transaction or an
    /// atomic batch come together. Changes in quick succession may come as one.
    ///
    /// It waits without a time limit, also through an outage. If you drop the future, no change is lost.
    ///
    /// # Errors
    /// Only if a retry cannot help, for example because the token was revoked.
    pub async fn next(&mut self) -> Result<KeyChanges> {
        loop {
            match self.watch.next().await {
                Ok(event) => {
                    let part = Changes::deserialize(event.data).map_err(|error| {
                        crate::unreadable_reply("", format!("unexpected event: {error}"), false)
                    })?;
                    if let Some(changes) = self.add(part) {
                        return Ok(changes);
                    }
                }
                Err(error) if waiting::is_final(&self.client, &error) => return Err(error),
                Err(error) => waiting::warn_and_pause(&self.prefix, &error).await,
            }
        }
    }

    /// Returns the changes, if the part completes any.
    fn add(&mut self, part: Changes) -> Option<KeyChanges> {
        if part.part == 0 {
            let known = self.keys.iter().filter(|_| part.all).flatten();
            self.parts = known.map(|(key, _)| (key.clone(), None)).collect();
        }
        self.parts.extend(part.keys.iter().map(|row| (row.key.clone(), row.bytes().map(<[u8]>::to_vec))));
        if part.more {
            return None;
        }
        let is_first = self.keys.is_none();
        let keys = self.keys.get_or_insert_default();
        let mut changes = std::mem::take(&mut self.parts);
        changes.retain(|key, value| match value {
            Some(value) => keys.insert(key.clone(), value.clone()).as_ref() != Some(value),
            None => keys.remove(key).is_some(),
        });
        (is_first || !changes.is_empty()).then_some(changes)
    }
}
