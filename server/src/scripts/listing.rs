//! `KEYS`, `SCAN` and `DBSIZE` in scripts. They lock the state for one page at a time, so they can list more
//! keys than the interpreter does in `apply`.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_lua::Aborted;
use quorate_ports::Caller;
use quorate_redis::{Database, MAX_LISTED_KEYS, MAX_REPLY_BYTES, Page, Reply, Scan, Word, scan_page};

use super::overlay::{MAX_NAME_BYTES, Overlay};
use crate::pipeline::RequestError;
use crate::sweep::MAX_BULK_KEYS;

/// Maximum number of pages that one call visits. The time limit cannot interrupt a call.
const MAX_PAGES: usize = 512;

/// What the other servers have answered about the cursors of one job: a key, or `None` for an unknown cursor.
#[derive(Default)]
pub(super) struct ForeignCursors(Mutex<BTreeMap<u64, Option<Bytes>>>);

impl ForeignCursors {
    pub(super) fn insert(&self, cursor: u64, key: Option<Bytes>) {
        self.0.lock().insert(cursor, key);
    }

    fn answer(&self, cursor: u64) -> Option<Option<Bytes>> {
        self.0.lock().get(&cursor).cloned()
    }
}

/// How much one call returns at most.
#[derive(Clone, Copy)]
struct Most {
    keys: usize,
    bytes: usize,
}

/// Lists all keys that match, and returns what `reply` makes of them.
pub(super) fn all(
    keys: &mut Overlay<'_>,
    database: Database,
    pattern: &[u8],
    reply: fn(Vec<Bytes>) -> Reply,
) -> Result<Reply, Aborted> {
    let scan = Scan { cursor: 0, pattern: Word::from(pattern), count: u32::MAX, strings: true };
    let found = list(keys, database, &scan, None, Most { keys: MAX_BULK_KEYS, bytes: MAX_NAME_BYTES })?;
    Ok(match found.next {
        None => reply(found.keys),
        Some(_) => Reply::error(format!(
            "a script lists at most {MAX_BULK_KEYS} keys and {MAX_NAME_BYTES} bytes at once; use a longer \
             prefix and a simpler pattern, or SCAN"
        )),
    })
}

/// `SCAN`. It ignores `COUNT`, so most scans end with their first reply.
pub(super) fn scan(
    keys: &mut Overlay<'_>,
    caller: &Caller,
    foreign: &ForeignCursors,
    database: Database,
    scan: &Scan,
) -> Result<Reply, Aborted> {
    let pipeline = &keys.replica.pipeline;
    let after = match pipeline.cursors().position(scan.cursor) {
        Ok(after) => after,
        Err(unknown) => match foreign.answer(scan.cursor) {
            Some(Some(key)) => Some(key),
            Some(None) => return Ok(unknown),
            None => return Err(keys.stop_for_cursor(scan.cursor)),
        },
    };
    let Some(claimant) = pipeline.claimant(caller) else { return Ok(RequestError::unauthenticated().into()) };
    let scan = Scan { count: u32::MAX, ..scan.clone() };
    let found = list(keys, database, &scan, after, Most { keys: MAX_LISTED_KEYS, bytes: MAX_REPLY_BYTES })?;
    let cursor = found.next.map_or(0, |last| pipeline.cursors().after(last, claimant));
    Ok(Reply::Array(vec![Reply::bulk(cursor.to_string()), array(found.keys)]))
}

pub(super) fn array(keys: Vec<Bytes>) -> Reply {
    Reply::Array(keys.into_iter().map(Reply::Bulk).collect())
}

/// Joins the pages that follow `after`, up to a limit.
fn list(
    keys: &mut Overlay<'_>,
    database: Database,
    scan: &Scan,
    mut after: Option<Bytes>,
    most: Most,
) -> Result<Page, Aborted> {
    let (mut found, mut bytes) = (Vec::<Bytes>::new(), 0);
    for _ in 0..MAX_PAGES {
        let page = scan_page(keys, database, scan, after.as_deref())?;
        keys.note_listed(database, &page.keys);
        for key in page.keys {
            bytes += key.len();
            if found.len() == most.keys || bytes > most.bytes {
                return Ok(Page { next: found.last().cloned(), keys: found });
            }
            found.push(key);
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(Page { keys: found, next: after })
}
