//! The rows of idempotency keys from before cluster version 7. Old log entries still write them.
//!
//! Release 0.6.0 marked the keys of the standard header as *evictable*: each principal has a [`Share`] for
//! them, and its oldest ones make room.
//!
//! Invariants:
//! - Each row of [`RECORDS`] has one row in [`EXPIRIES`], and one in [`EVICTABLES`] if it is evictable.
//! - No key of [`EXPIRIES`] comes before [`FIRST`]. All keys last equally long, so a new one comes last.
//! - The bytes of a share are the sum of its principal's rows in [`EVICTABLES`].

use std::ops::{Bound, ControlFlow};

use quorate_service::Millis;
use quorate_service::tables::{Table, Tables, View};
use serde::{Deserialize, Serialize};

use super::{Found, Identity, SWEPT_BYTES, SWEPT_KEYS};
use crate::delta::EncodedReply;

/// What the evictable keys of one principal may take, in bytes.
const SHARE_BYTES: u64 = 16 << 20;
/// What the rows of such a key take besides its reply and its text, in bytes.
const KEY_OVERHEAD: usize = 700;

/// A principal, and one of its idempotency keys.
type Owned = (u64, String);
/// The uptime at which a key was stored, and the revision of its batch.
type Expiry = (Millis, u64);

const RECORDS: Table<Owned, Record> = Table::new("idempotency");
const EXPIRIES: Table<Expiry, Owned> = Table::new("idempotency_expiries");
/// With it, finding the next deadline takes no scan over removed rows.
const FIRST: Table<(), Expiry> = Table::new("idempotency_first");
/// The evictable keys of each principal, oldest first, with the bytes that they count.
const EVICTABLES: Table<(u64, Expiry), u64> = Table::new("idempotency_evictables");
const SHARES: Table<u64, Share> = Table::new("idempotency_shares");

/// The evictable keys of a principal. Stored by position: never change its fields.
#[derive(Serialize, Deserialize)]
struct Share {
    bytes: u64,
    /// None of them comes before this. As with [`FIRST`], that saves a scan over removed rows.
    first: Expiry,
}

/// An applied batch. Stored by position: never change its fields.
#[derive(Serialize, Deserialize)]
struct Record {
    /// The hash of its commands. A repeat from another process may have other fences.
    commands: [u8; 16],
    revision: u64,
    reply: EncodedReply,
}

pub(super) fn find(view: &View<'_>, identity: &Identity<'_>) -> Option<Found> {
    let record = view.get(&RECORDS, &(identity.principal, identity.key.to_owned()))?;
    let has_same_commands = record.commands == identity.commands;
    Some(Found { has_same_commands, revision: record.revision, reply: record.reply })
}

/// The uptime at which the oldest key was stored.
pub(super) fn oldest(view: &View<'_>) -> Option<Millis> {
    view.get(&FIRST, &()).map(|(stored, _)| stored)
}

/// Stores a new key at the uptime `now`.
pub(super) fn put(
    tables: &mut Tables<'_>,
    identity: &Identity<'_>,
    now: Millis,
    revision: u64,
    reply: &EncodedReply,
) {
    let key = (identity.principal, identity.key.to_owned());
    let expiry = (now, revision);
    tables.put(&RECORDS, &key, &Record { commands: identity.commands, revision, reply: reply.clone() });
    tables.put_new(&EXPIRIES, &expiry, &key);
    if tables.get(&FIRST, &()).is_none() {
        tables.put(&FIRST, &(), &expiry);
    }
    if identity.is_evictable {
        let bytes = KEY_OVERHEAD + 2 * identity.key.len() + reply.len();
        add_to_share(tables, identity.principal, expiry, bytes as u64);
    }
}

/// Removes keys that were stored at or before the uptime `until`.
pub(super) fn sweep(tables: &mut Tables<'_>, until: Millis) {
    let Some(first) = tables.get(&FIRST, &()) else { return };
    let mut oldest = Vec::new();
    tables.range(&EXPIRIES, (Bound::Included(&first), Bound::Unbounded), |expiry, key| {
        oldest.push((expiry, key));
        if oldest.len() <= SWEPT_KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    let mut bytes = 0;
    for (removed, (expiry, key)) in oldest.into_iter().enumerate() {
        if expiry.0 > until || removed == SWEPT_KEYS || bytes >= SWEPT_BYTES {
            return tables.put(&FIRST, &(), &expiry);
        }
        bytes += remove(tables, expiry, &key);
    }
    tables.remove(&FIRST, &());
}

/// Counts a new key, and evicts a bounded number of older ones if the share is exceeded.
fn add_to_share(tables: &mut Tables<'_>, principal: u64, expiry: Expiry, bytes: u64) {
    let mut share = tables.get(&SHARES, &principal).unwrap_or(Share { bytes: 0, first: expiry });
    share.bytes += bytes;
    tables.put(&SHARES, &principal, &share);
    tables.put_new(&EVICTABLES, &(principal, expiry), &bytes);
    if share.bytes <= SHARE_BYTES {
        return;
    }
    let mut oldest = Vec::new();
    let mut freed = 0;
    let older = (Bound::Included(&(principal, share.first)), Bound::Excluded(&(principal, expiry)));
    tables.range(&EVICTABLES, older, |(_, expiry), bytes| {
        oldest.push(expiry);
        freed += bytes;
        let is_enough = share.bytes <= SHARE_BYTES + freed || oldest.len() == SWEPT_KEYS;
        if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    for expiry in oldest {
        let key = tables.get(&EXPIRIES, &expiry);
        tables.check(key.is_some(), "every evictable idempotency key has an expiry");
        if let Some(key) = key {
            remove(tables, expiry, &key);
        }
    }
}

/// Removes a key, which must be the oldest of its share if it is evictable. Returns the size of its reply.
fn remove(tables: &mut Tables<'_>, expiry: Expiry, key: &Owned) -> usize {
    let record = tables.get(&RECORDS, key);
    tables.check(record.is_some(), "every expiry belongs to an idempotency key");
    tables.remove(&RECORDS, key);
    tables.remove(&EXPIRIES, &expiry);
    let (principal, _) = *key;
    if let Some(counted) = tables.get(&EVICTABLES, &(principal, expiry)) {
        tables.remove(&EVICTABLES, &(principal, expiry));
        let left = tables.get(&SHARES, &principal).and_then(|share| share.bytes.checked_sub(counted));
        tables.check(left.is_some(), "a share counts each of its idempotency keys");
        match left {
            Some(bytes @ 1..) => tables.put(&SHARES, &principal, &Share { bytes, first: expiry }),
            _ => tables.remove(&SHARES, &principal),
        }
    }
    record.map_or(0, |record| record.reply.len())
}
