//! What a transaction expects of a key. All types are stored by position.

use quorate_redis::{Bytes, Database, Deadline, Entry, Key, readable};
use quorate_service::Millis;
use quorate_service::tables::row_hash;
use serde::{Deserialize, Serialize};

/// Stands for a value, so that a condition is short.
pub type Digest = [u8; 16];

/// The 128 bits of XXH3.
pub fn digest(bytes: &[u8]) -> Digest {
    row_hash(&[], bytes).to_be_bytes()
}

/// Holds if a key is as it was seen. Except with [`Ends::Unwritten`], a key that has changed back in between
/// counts as unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Condition {
    /// The database of the key.
    pub database: Database,
    /// Any bytes.
    #[serde(with = "readable")]
    pub key: Bytes,
    /// That of the value; `None` if the key is absent.
    pub digest: Option<Digest>,
    /// When the key expires. It is [`Ends::Never`] for an absent key.
    pub ends: Ends,
}

/// The deadline that a [`Condition`] expects. `After` and `Dated` are for a deadline that an earlier
/// script sets, whose exact key time is not known before `apply`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Ends {
    /// The key has no deadline.
    Never,
    /// At this key time.
    At(Millis),
    /// A TTL was set between the key time `since` and now.
    After {
        /// The TTL.
        millis: Millis,
        /// The key time at which the earlier script ran.
        since: Millis,
    },
    /// The deadline was given as this Unix time.
    Dated(Millis),
    /// Nobody has written the key after this revision, so it has kept its deadline or its lease. Older builds
    /// cannot read this variant, so only a state of cluster version 7 gives it.
    Unwritten(u64),
}

impl Condition {
    /// The condition that a key is exactly as `entry` describes it. `None` stands for an absent key.
    pub fn of(key: Key<'_>, entry: Option<&Entry>) -> Self {
        let deadline = entry.and_then(|entry| entry.deadline);
        Self {
            database: key.database,
            key: Bytes::copy_from_slice(key.name),
            digest: entry.map(|entry| digest(&entry.value.bytes())),
            ends: deadline.map_or(Ends::Never, |deadline| Ends::At(deadline.uptime)),
        }
    }

    /// The key that the condition reads.
    pub fn key(&self) -> Key<'_> {
        Key { database: self.database, name: &self.key }
    }

    /// The revision after which the key must not have been written, if the condition has one.
    pub fn unwritten_since(&self) -> Option<u64> {
        if let Ends::Unwritten(revision) = self.ends { Some(revision) } else { None }
    }

    /// Whether the condition holds if its key is `entry` at this key time. The caller checks
    /// [`Self::unwritten_since`].
    pub fn matches(&self, entry: Option<&Entry>, now: Millis) -> bool {
        self.ends.matches(entry.and_then(|entry| entry.deadline), now)
            && self.digest == entry.map(|entry| digest(&entry.value.bytes()))
    }
}

impl Ends {
    fn matches(self, deadline: Option<Deadline>, now: Millis) -> bool {
        let Some(Deadline { uptime, unix }) = deadline else {
            return matches!(self, Self::Never | Self::Unwritten(_));
        };
        match self {
            Self::Never => false,
            Self::Unwritten(_) => true,
            Self::At(expected) => uptime == expected,
            Self::After { millis, since } => {
                uptime.checked_sub(millis).is_some_and(|set| (since..=now).contains(&set))
            }
            Self::Dated(expected) => unix == Some(expected),
        }
    }
}
