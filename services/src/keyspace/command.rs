//! The commands and their replies. All types are stored by position.

use std::collections::BTreeSet;

use quorate_redis::{Action, Bytes, Call, Database, Expiry, Reply, Write, readable};
use quorate_service::codec::{self, RECORD_VERSION};
use serde::{Deserialize, Serialize};

use super::condition::{Condition, Digest, digest};
use super::flush::Flush;

/// A command of the service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Runs one call.
    Call(Call),
    /// `EXEC`: runs the calls if all conditions hold. The reply is the array of their replies, or else the
    /// null array. A call that fails has its error there, and the others run.
    Multi {
        /// What `WATCH` has seen.
        conditions: Vec<Condition>,
        /// The queued commands.
        calls: Vec<Call>,
    },
    /// The result of a script. If a condition fails, it is refused with [`CONFLICT`](super::CONFLICT).
    Script {
        /// The digest of the client's request. A session recognises a retry by this alone, because a second
        /// run can have other effects.
        request: Digest,
        /// What the script has read.
        conditions: Vec<Condition>,
        /// What it has written, in order.
        effects: Vec<Effect>,
        /// What it has returned, for a session to store.
        reply: Reply,
    },
    /// One step of `FLUSHDB` or `FLUSHALL`.
    Flush(Flush),
    /// Runs calls in order, each as [`Self::Call`] would. It ends before a call that is refused, and when it
    /// has done much work. The reply is the array of the replies so far, and the sender sends the rest again.
    Pipeline {
        /// What a client has sent together, outside a transaction.
        calls: Vec<Call>,
    },
}

/// How an encoded [`Command::Script`] begins. Its `request` follows.
const SCRIPT: [u8; 2] = [RECORD_VERSION, 2];
/// How an encoded [`Command::Multi`] begins. Its `conditions` follow.
const MULTI: [u8; 2] = [RECORD_VERSION, 1];

/// The part of an encoded command by which a session recognises a retry.
pub(super) fn identity(body: &[u8]) -> &[u8] {
    // A client that retries has watched again, at a later revision.
    if let Some(mut rest) = body.strip_prefix(&MULTI)
        && let Ok(conditions) = codec::take::<Vec<Condition>>(&mut rest)
        && conditions.iter().any(|condition| condition.unwritten_since().is_some())
    {
        return rest;
    }
    body.get(..SCRIPT.len() + size_of::<Digest>()).filter(|start| start.starts_with(&SCRIPT)).unwrap_or(body)
}

impl Command {
    /// Whether the command only sets a deadline. That grows the state a little, and leads to a delete.
    pub(super) fn only_expires(&self) -> bool {
        matches!(self, Self::Call(Call { action: Action::Write(Write::Expire { .. }), .. }))
    }

    /// Whether the command only reads keys, removes them, or changes their deadlines.
    pub(super) fn adds_no_data(&self) -> bool {
        match self {
            Self::Call(call) => adds_no_data(call),
            Self::Multi { calls, .. } | Self::Pipeline { calls } => calls.iter().all(adds_no_data),
            Self::Flush(_) => true,
            Self::Script { conditions, effects, .. } => {
                let read: BTreeSet<_> =
                    conditions.iter().map(|seen| (seen.database, &seen.key, seen.digest)).collect();
                effects.iter().all(|effect| match effect {
                    // A script that renews a lock puts the value that it has read.
                    Effect::Put { database, key, value, .. } => {
                        read.contains(&(*database, key, Some(digest(value))))
                    }
                    Effect::Remove { .. } | Effect::Flush(_) => true,
                })
            }
        }
    }
}

fn adds_no_data(call: &Call) -> bool {
    let Action::Write(write) = &call.action else { return true };
    match write {
        Write::Delete { .. }
        | Write::DeleteIf { .. }
        | Write::GetDelete { .. }
        | Write::Flush { .. }
        | Write::Expire { .. }
        | Write::GetExpire { .. }
        | Write::Persist { .. } => true,
        // The renewal of a lock.
        Write::Set { value, only_if: quorate_redis::Condition::Equal(old), .. } => **old == *value,
        _ => false,
    }
}

/// A write of a script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Effect {
    /// Creates or replaces a key. If its deadline has passed, this removes it.
    Put {
        /// The database of the key.
        database: Database,
        /// Any bytes.
        #[serde(with = "readable")]
        key: Bytes,
        /// Any bytes.
        #[serde(with = "readable")]
        value: Bytes,
        /// A relative time counts from `apply`.
        expiry: Expiry,
    },
    /// Removes a key.
    Remove {
        /// The database of the key.
        database: Database,
        /// Any bytes.
        #[serde(with = "readable")]
        key: Bytes,
    },
    /// Removes all keys of a database, or of all. If they are too many, the script is refused.
    Flush(Option<Database>),
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// What the client gets.
    Reply(Reply),
    /// The reply to [`Command::Flush`].
    Flushed {
        /// The next step; `None` if all keys are removed.
        rest: Option<Flush>,
    },
}
