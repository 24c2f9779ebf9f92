//! The rows of idempotency keys.
//!
//! A row costs 100 bytes of memory before it holds anything. So a key has one row, with a digest in place
//! of its text, and shares a row of the expiry queue with seven other keys.
//!
//! Invariants:
//! - Each row of [`KEYS`] has one entry in [`QUEUE`]. All keys last equally long, so they expire in the
//!   order of the queue.
//! - [`QUEUE`] has the rows from [`Totals::first`] to [`Totals::last`], and none of them is empty.
//! - [`USED`] and [`TOTALS`] are the sums of the keys' [`cost`]. Without keys, they have no rows.

use std::ops::{Bound, ControlFlow};

use quorate_service::Millis;
use quorate_service::tables::{Table, Tables, View};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{Found, Identity, SWEPT_BYTES, SWEPT_KEYS};
use crate::delta::EncodedReply;

/// This many entries keep a row of the queue within [`MAX_SHORT_VALUE`](crate::bounds::MAX_SHORT_VALUE).
const ENTRIES_PER_ROW: usize = 8;
/// The [`footprint`](crate::bounds::footprint) of a key without its reply, rounded up.
const KEY_BYTES: u64 = 192;

/// By principal and digest.
const KEYS: Table<(u64, Vec<u8>), Record> = Table::new("keys");
const QUEUE: Table<u64, Vec<Entry>> = Table::new("key_queue");
const TOTALS: Table<(), Totals> = Table::new("key_totals");
/// The bytes in each principal's share.
const USED: Table<u64, u64> = Table::new("key_shares");

/// An applied batch. Stored by position: never change its fields.
#[derive(Serialize, Deserialize)]
struct Record {
    commands: [u8; 8],
    revision: u64,
    reply: EncodedReply,
}

/// A key in the expiry queue. Stored by position: never change its fields.
#[derive(Serialize, Deserialize)]
struct Entry {
    /// The uptime at which the key was stored.
    stored: Millis,
    principal: u64,
    digest: [u8; 16],
    account: Account,
}

/// What a key counts against. Stored by position: append new variants.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Account {
    Share,
    Reserve,
}

/// Stored by position: never change its fields.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Totals {
    /// The bytes in the shares of all principals.
    pub(super) in_shares: u64,
    pub(super) in_reserve: u64,
    first: u64,
    last: u64,
}

/// What a key counts, in bytes. A long reply is not in memory, but it counts in full, to bound the disk.
pub(super) fn cost(reply: &[u8]) -> u64 {
    KEY_BYTES + reply.len() as u64
}

fn digest(identity: &Identity<'_>) -> [u8; 16] {
    xxh3_128(identity.key.as_bytes()).to_be_bytes()
}

fn commands(identity: &Identity<'_>) -> [u8; 8] {
    xxh3_64(&identity.commands).to_be_bytes()
}

pub(super) fn find(view: &View<'_>, identity: &Identity<'_>) -> Option<Found> {
    let record = view.get(&KEYS, &(identity.principal, digest(identity).to_vec()))?;
    let has_same_commands = record.commands == commands(identity);
    Some(Found { has_same_commands, revision: record.revision, reply: record.reply })
}

/// The uptime at which the oldest key was stored.
pub(super) fn oldest(view: &View<'_>) -> Option<Millis> {
    let entries = view.get(&QUEUE, &view.get(&TOTALS, &())?.first)?;
    entries.first().map(|entry| entry.stored)
}

pub(super) fn totals(view: &View<'_>) -> Totals {
    view.get(&TOTALS, &()).unwrap_or_default()
}

pub(super) fn used_by(view: &View<'_>, principal: u64) -> u64 {
    view.get(&USED, &principal).unwrap_or(0)
}

/// The principals that have keys in their shares, with the bytes of those.
pub(super) fn used_by_each(view: &View<'_>) -> Vec<(u64, u64)> {
    let mut all = Vec::new();
    view.range(&USED, (Bound::Unbounded, Bound::Unbounded), |principal, bytes| {
        all.push((principal, bytes));
        ControlFlow::Continue(())
    });
    all
}

/// Stores a new key at the uptime `now`.
pub(super) fn put(
    tables: &mut Tables<'_>,
    identity: &Identity<'_>,
    account: Account,
    now: Millis,
    revision: u64,
    reply: &EncodedReply,
) {
    let entry = Entry { stored: now, principal: identity.principal, digest: digest(identity), account };
    let record = Record { commands: commands(identity), revision, reply: reply.clone() };
    tables.put(&KEYS, &(entry.principal, entry.digest.to_vec()), &record);

    let mut totals = tables.get(&TOTALS, &()).unwrap_or_default();
    match account {
        Account::Share => {
            let used = tables.get(&USED, &entry.principal).unwrap_or(0);
            tables.put(&USED, &entry.principal, &(used + cost(reply)));
            totals.in_shares += cost(reply);
        }
        Account::Reserve => totals.in_reserve += cost(reply),
    }

    let mut entries = tables.get(&QUEUE, &totals.last).unwrap_or_default();
    debug_assert!(entries.last().is_none_or(|last| last.stored <= now), "keys expire out of order");
    if entries.len() == ENTRIES_PER_ROW {
        entries.clear();
        totals.last += 1;
    }
    entries.push(entry);
    tables.put(&QUEUE, &totals.last, &entries);
    tables.put(&TOTALS, &(), &totals);
}

/// Removes a bounded number of the keys that were stored at or before the uptime `until`.
pub(super) fn sweep(tables: &mut Tables<'_>, until: Millis) {
    let Some(mut totals) = tables.get(&TOTALS, &()) else { return };
    let mut reply_bytes = 0;
    for _ in 0..SWEPT_KEYS / ENTRIES_PER_ROW {
        let mut entries = tables.get(&QUEUE, &totals.first).unwrap_or_default();
        tables.check(!entries.is_empty(), "the queue of idempotency keys has no gap");
        while entries.first().is_some_and(|entry| entry.stored <= until) && reply_bytes < SWEPT_BYTES {
            reply_bytes += remove(tables, &entries.remove(0), &mut totals);
        }
        if !entries.is_empty() {
            tables.put(&QUEUE, &totals.first, &entries);
            break;
        }
        tables.remove(&QUEUE, &totals.first);
        if totals.first == totals.last {
            tables.check(totals.in_shares + totals.in_reserve == 0, "only idempotency keys use their shares");
            return tables.remove(&TOTALS, &());
        }
        totals.first += 1;
    }
    tables.put(&TOTALS, &(), &totals);
}

/// Removes a key, and returns the size of its reply.
fn remove(tables: &mut Tables<'_>, entry: &Entry, totals: &mut Totals) -> usize {
    let key = (entry.principal, entry.digest.to_vec());
    let record = tables.get(&KEYS, &key);
    tables.check(record.is_some(), "every entry of the queue belongs to an idempotency key");
    let Some(Record { reply, .. }) = record else { return 0 };
    tables.remove(&KEYS, &key);
    match entry.account {
        Account::Share => {
            let mut used = tables.get(&USED, &entry.principal).unwrap_or(0);
            tables.count_down("a share of idempotency keys", &mut used, cost(&reply));
            tables.count_down("the shares of idempotency keys", &mut totals.in_shares, cost(&reply));
            if used == 0 {
                tables.remove(&USED, &entry.principal);
            } else {
                tables.put(&USED, &entry.principal, &used);
            }
        }
        Account::Reserve => {
            tables.count_down("the reserve of idempotency keys", &mut totals.in_reserve, cost(&reply));
        }
    }
    reply.len()
}
