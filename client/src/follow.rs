//! Follows the keys with a prefix: a list, and then a watch from its revision.
//!
//! One watch without a service brings the events of counters and registers in their order. After any gap,
//! the follower lists again, and compares the result with its copy.

use std::collections::BTreeMap;

use quorate_api::problem::code;
use quorate_services::keys::{Kind, Value};

use crate::key_list::{Found, KeyList};
use crate::{Client, Event, Position, Result, Watch, waiting};

/// The new values of some keys, by name. `None` means that the key was deleted, or has expired.
pub type KeyChanges = BTreeMap<String, Option<Vec<u8>>>;

/// The result of [`Client::follow`]. It keeps a copy of the values, and only works in [`Follow::next`].
#[derive(Debug)]
pub struct Follow {
    client: Client,
    prefix: String,
    /// What the caller has seen.
    keys: BTreeMap<String, Found>,
    has_begun: bool,
    /// `None` if events may be missing.
    watch: Option<Watch>,
}

impl Client {
    /// Follows the keys whose names begin with `prefix`, for example to keep a configuration current.
    ///
    /// A counter's value is its decimal digits. If a counter and a register have the same name, the
    /// counter's value counts. The token must be allowed to read both kinds.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let mut config = client.follow("config/");
    /// loop {
    ///     for (name, value) in config.next().await? {
    ///         println!("{name} is now {:?}", value.map(String::from_utf8));
    ///     }
    /// }
    /// # }
    /// ```
    pub fn follow(&self, prefix: impl Into<String>) -> Follow {
        Follow {
            client: self.clone(),
            prefix: prefix.into(),
            keys: BTreeMap::new(),
            has_begun: false,
            watch: None,
        }
    }
}

impl Follow {
    /// The first call returns all current keys, which may be none. Each later call waits for a change,
    /// without a time limit. After an outage, or if the caller was too slow, it returns all differences at
    /// once. If you drop the future, no change is lost.
    ///
    /// # Errors
    /// The first call fails as [`Client::query`] does. Later ones fail only if a retry cannot help, for
    /// example because the token was revoked.
    pub async fn next(&mut self) -> Result<KeyChanges> {
        if !self.has_begun {
            return self.list().await;
        }
        loop {
            match self.step().await {
                Ok(changes) if changes.is_empty() => {}
                Ok(changes) => return Ok(changes),
                Err(error) => {
                    self.watch = None;
                    if error.code() != Some(code::COMPACTED) && waiting::is_final(&self.client, &error) {
                        return Err(error);
                    }
                    waiting::warn_and_pause(&self.prefix, &error).await;
                }
            }
        }
    }

    async fn step(&mut self) -> Result<KeyChanges> {
        let Some(watch) = &mut self.watch else { return self.list().await };
        let event = watch.next().await?;
        // If the future is dropped meanwhile, the event is lost, and the next call must list again.
        let watch = self.watch.take();
        let change = self.apply(&event).await?;
        self.watch = watch;
        Ok(change.into_iter().collect())
    }

    /// Replaces the copy, and returns the differences.
    async fn list(&mut self) -> Result<KeyChanges> {
        let mut list = KeyList::begin(&self.client, &self.prefix).await?;
        let mut listed = BTreeMap::new();
        while let Some((name, found)) = list.next().await? {
            listed.insert(name, found);
        }
        let gone = Vec::from_iter(self.keys.keys().filter(|name| !listed.contains_key(*name)).cloned());
        let mut changes = KeyChanges::from_iter(gone.into_iter().filter_map(|name| self.store(name, None)));
        changes.extend(listed.into_iter().filter_map(|(name, found)| self.store(name, Some(found))));
        self.watch = Some(self.client.watch_all_services(&self.prefix, Position::after(list.revision())));
        self.has_begun = true;
        Ok(changes)
    }

    /// Returns the change that an event means, if any.
    async fn apply(&mut self, event: &Event) -> Result<Option<(String, Option<Vec<u8>>)>> {
        let data = &event.data;
        let (Some(service), Some(name)) = (data["service"].as_str(), data["topic"].as_str()) else {
            return Ok(None);
        };
        let (kind, other, is_deleted, value) = match service {
            "counter" => (
                Kind::Counter,
                Kind::Register,
                data["deleted"] == true,
                data["value"].as_i64().map(Value::from),
            ),
            "register" => (
                Kind::Register,
                Kind::Counter,
                data["length"].is_null(),
                data["text"].as_str().map(Value::from),
            ),
            _ => return Ok(None),
        };
        if let Some(known) = self.keys.get(name) {
            let is_outdated = known.kind == kind && event.position.revision <= known.revision;
            let is_hidden = known.kind == Kind::Counter && kind == Kind::Register;
            if is_outdated || is_hidden {
                return Ok(None);
            }
        }
        let found = if is_deleted {
            // The key may only have changed its kind.
            Found::read(&self.client, other, name).await?
        } else if let Some(value) = value {
            // Further events of the same revision can follow.
            Some(Found::new(&value, event.position.revision.saturating_sub(1)))
        } else {
            // The event lacks a long or binary value. If the register is gone by now, another event says so.
            let Some(found) = Found::read(&self.client, kind, name).await? else { return Ok(None) };
            Some(found)
        };
        Ok(self.store(name.to_owned(), found))
    }

    /// Updates the copy. Returns the change, unless the value has stayed the same.
    fn store(&mut self, name: String, found: Option<Found>) -> Option<(String, Option<Vec<u8>>)> {
        let value = found.as_ref().map(|found| found.bytes.clone());
        let old = match found {
            Some(found) => self.keys.insert(name.clone(), found),
            None => self.keys.remove(&name),
        };
        (old.map(|old| old.bytes) != value).then_some((name, value))
    }
}
