//! Exactly-once execution: sessions keep the replies for retries.
//!
//! This follows Raft's client sessions (Ongaro, *Consensus: Bridging Theory and Practice*, 2014,
//! §6.3), but allows many requests in flight. The state keeps a reply for each sequence above
//! `acked`. A delta with a known sequence gets the kept reply, and applies nothing.
//!
//! Invariants:
//! - A reply is in one of three places: in memory while its entry is applied (`fresh`), in the row
//!   of its session (`inline`), or in one of the [`ReplyRows`], which may also contain other replies
//!   of the same entry.
//! - A changed session is only in memory until [`Live::settle`] updates its row. Nobody else may
//!   read the rows of sessions before that.

use quorate_service::Refusal;
use quorate_service::codec::{self, CodecError, SmallBytes};
use quorate_service::tables::Tables;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::reply_index::{ReplyIndex, each_kept};
use super::reply_rows::{ByNumber, ReplyRows, retain, size};
use super::session_row::Session;
use super::uptime::Clocks;
use crate::delta::{Delta, DeltaResult, Outcome};
use crate::sometimes;

/// Maximum number of unacknowledged replies that a session keeps.
pub const MAX_REPLIES: u32 = 1024;
/// Size of unacknowledged replies above which a session accepts no more requests, in bytes.
pub const MAX_REPLY_BYTES: u64 = 4 << 20;
/// While replies are limited, a session may keep this many bytes from the current entry, and no rows.
const QUOTA_BYTES: u64 = 64 << 10;
/// The client of a shared session cannot acknowledge, so its quota holds [`MAX_REPLIES`] short replies.
const SHARED_QUOTA_BYTES: u64 = 128 << 10;
/// While replies are limited, a command that changes nothing may have a reply of this many bytes.
pub(super) const READ_QUOTA_BYTES: usize = 4 << 10;
/// Maximum number and total size of the replies that are stored in the row of the session.
const INLINE: (u32, usize) = (4, 512);

/// Maximum number of sessions that are newer than their rows.
const UNSETTLED: usize = 4_096;

/// Recently changed sessions. Reading and writing a row for each delta would take longer than the
/// delta itself.
#[derive(Default)]
pub(super) struct Live {
    /// The session of the last delta. `None` between entries.
    open: Option<(u64, Box<Session>)>,
    /// Sessions that are newer than their rows. Boxed, because each delta may move one to `open` and back.
    unsettled: ByNumber<Box<Session>>,
    /// The replies to the open session's deltas in the current entry, as a list of
    /// [`Kept`](super::reply_index::Kept).
    fresh: Vec<u8>,
    fresh_count: u32,
    fresh_index: ReplyIndex,
    rows: ReplyRows,
    buffer: Vec<u8>,
}

/// The seed for the hashes of a service's commands.
pub(super) fn hash_seed(service: &str) -> u64 {
    xxh3_64(service.as_bytes())
}

/// The hash by which a session recognises a retry, from the command's identity. A retry must have the
/// same service and fence.
pub(super) fn command_hash(identity: &[u8], seed: u64, fence: Option<u64>) -> u64 {
    xxh3_64_with_seed(identity, fence.map_or(seed, |token| xxh3_64_with_seed(&token.to_le_bytes(), seed)))
}

/// Whether a session admits a delta.
pub(super) enum Admission {
    /// Apply the delta, then pass the outcome to [`Live::remember`].
    Apply,
    /// Apply nothing, and return this outcome.
    Answer(Outcome),
}

impl Live {
    /// Checks a delta against its session.
    pub(super) fn admit(
        &mut self,
        tables: &mut Tables<'_>,
        delta: &Delta<'_>,
        body_hash: u64,
        revision: u64,
        now: Clocks,
    ) -> Result<Admission, CodecError> {
        let answer = |result| Ok(Admission::Answer(Outcome { revision, result }));
        if self.open.as_ref().is_none_or(|(id, _)| *id != delta.session) {
            self.close(tables)?;
            let session = self.unsettled.remove(&delta.session);
            let session = session.or_else(|| Session::read(tables, delta.session).map(Box::new));
            self.open = session.map(|session| (delta.session, session));
        }
        let Some((_, session)) = &mut self.open else {
            sometimes::UNKNOWN_SESSION.reach();
            return answer(DeltaResult::SessionExpired);
        };
        if delta.sequence <= session.acked {
            sometimes::LATE_COPY.reach();
            return answer(DeltaResult::SequenceAcked);
        }
        // A sequence above the highest one so far cannot be a retry. This is the common case.
        if delta.sequence <= session.max_sequence {
            let mut kept = self.fresh_index.find(&self.fresh, delta.sequence)?;
            if kept.is_none() {
                let mut inline = each_kept(&session.inline);
                kept = inline
                    .find(|kept| !matches!(kept, Ok((other, ..)) if *other != delta.sequence))
                    .transpose()?;
            }
            if kept.is_none() {
                kept = self.rows.find(tables, delta.session, session, delta.sequence)?;
            }
            match kept {
                Some((_, hash, outcome)) if hash == body_hash => {
                    sometimes::RETRY.reach();
                    return decode_outcome(outcome).map(Admission::Answer);
                }
                Some(_) => return answer(DeltaResult::SequenceReused),
                None => {}
            }
        }
        session.touch(now);
        session.max_sequence = session.max_sequence.max(delta.sequence);
        self.forget_acked(tables, delta)?;
        match &self.open {
            Some((_, session)) if session.replies < MAX_REPLIES && session.reply_bytes < MAX_REPLY_BYTES => {
                Ok(Admission::Apply)
            }
            _ => answer(DeltaResult::SessionFull),
        }
    }

    /// Whether an admitted delta must wait while replies are limited. The oldest command of a session never
    /// waits, because its client can acknowledge nothing until that has a reply.
    pub(super) fn exceeds_quota(&self, delta: &Delta<'_>, is_shared: bool) -> bool {
        self.open.as_ref().is_some_and(|(_, session)| {
            let is_used_up = if is_shared {
                session.reply_bytes >= SHARED_QUOTA_BYTES
            } else {
                session.rows > 0 || session.reply_bytes >= QUOTA_BYTES
            };
            delta.sequence > session.acked + 1 && is_used_up
        })
    }

    /// Stores the outcome of an admitted delta, for retries. Only cluster version 1 stores a refusal
    /// `with_text`.
    pub(super) fn remember(&mut self, delta: &Delta<'_>, body_hash: u64, outcome: &Outcome, with_text: bool) {
        let Some((_, session)) = &mut self.open else { return };
        // Together, these form a `Kept`.
        codec::push_number(delta.sequence, &mut self.fresh);
        codec::push_number(body_hash, &mut self.fresh);
        let bytes = codec::push_sized(&mut self.fresh, |list| match &outcome.result {
            DeltaResult::Refused(refusal) if !with_text => encode_refusal(outcome.revision, refusal, list),
            _ => codec::encode_into(outcome, list),
        });
        self.fresh_count += 1;
        session.replies += 1;
        session.reply_bytes += size(bytes);
    }

    /// Removes the replies up to the delta's `acked`, but only those before its own sequence.
    fn forget_acked(&mut self, tables: &mut Tables<'_>, delta: &Delta<'_>) -> Result<(), CodecError> {
        let Some((id, session)) = &mut self.open else { return Ok(()) };
        let acked = delta.acked.min(delta.sequence - 1);
        if acked <= session.acked {
            return Ok(());
        }
        session.acked = acked;
        self.fresh_index.clear();
        if acked + 1 == session.max_sequence {
            // The common case: the client has all earlier replies, so all of them can be removed
            // without being read.
            self.rows.forget_all(tables, *id, session);
            session.inline = SmallBytes::default();
            (session.replies, session.reply_bytes, session.rows, session.blocks) = (0, 0, 0, 0);
            self.fresh.clear();
            self.fresh_count = 0;
            return Ok(());
        }
        if !session.inline.is_empty() {
            let mut left = Vec::new();
            let inline = std::mem::take(&mut session.inline);
            retain(tables, &inline, &mut left, session)?;
            session.inline = left[..].into();
        }
        if self.fresh_count > 0 {
            self.buffer.clear();
            let forgotten = retain(tables, &self.fresh, &mut self.buffer, session)?;
            std::mem::swap(&mut self.fresh, &mut self.buffer);
            self.fresh_count -= forgotten;
        }
        self.rows.forget(tables, *id, session)
    }

    /// Closes the open session, and writes replies that do not fit into its row.
    pub(super) fn close(&mut self, tables: &mut Tables<'_>) -> Result<(), CodecError> {
        let Some((id, mut session)) = self.open.take() else { return Ok(()) };
        let bytes = session.inline.len() + self.fresh.len();
        if session.rows == 0 && session.replies <= INLINE.0 && bytes <= INLINE.1 {
            session.inline = if session.inline.is_empty() {
                self.fresh[..].into()
            } else {
                [&session.inline[..], &self.fresh].concat()[..].into()
            };
        } else if self.fresh_count > 0 {
            self.rows.add(tables, id, &mut session, &self.fresh)?;
            self.rows.limit();
        }
        self.unsettled.insert(id, session);
        self.fresh.clear();
        self.fresh_count = 0;
        self.fresh_index.clear();
        if self.unsettled.len() >= UNSETTLED {
            self.settle(tables)?;
        }
        Ok(())
    }

    /// Closes the open session, and frees what only the entry needed.
    pub(super) fn end_entry(&mut self, tables: &mut Tables<'_>) -> Result<(), CodecError> {
        self.rows.drop_recalled();
        self.close(tables)
    }

    /// A session that is newer than its row. Only valid between entries.
    pub(super) fn unsettled(&self, id: u64) -> Option<&Session> {
        self.unsettled.get(&id).map(Box::as_ref)
    }

    /// Forgets what is in memory about a session that has ended.
    pub(super) fn ended(&mut self, id: u64) {
        self.rows.drop_directory(id);
    }

    /// Writes all changed sessions to their rows.
    pub(super) fn settle(&mut self, tables: &mut Tables<'_>) -> Result<(), CodecError> {
        self.close(tables)?;
        for (id, session) in self.unsettled.drain() {
            session.write(tables, id);
        }
        Ok(())
    }
}

/// The tag of the extension of a kept outcome that contains the reason of its refusal.
const REASON: u32 = 1;

/// Appends the outcome of a refusal, with its reason instead of its text.
fn encode_refusal(revision: u64, refusal: &Refusal, out: &mut Vec<u8>) {
    let result = DeltaResult::Refused(Box::new(Refusal { detail: String::new(), ..refusal.clone() }));
    codec::encode_into(&Outcome { revision, result }, out);
    if let Some(reason) = &refusal.reason {
        codec::extend(out, REASON, reason);
    }
}

fn decode_outcome(record: &[u8]) -> Result<Outcome, CodecError> {
    let (mut outcome, reason): (Outcome, _) = codec::decode_extended(record, REASON)?;
    if let DeltaResult::Refused(refusal) = &mut outcome.result {
        refusal.reason = reason;
    }
    Ok(outcome)
}
