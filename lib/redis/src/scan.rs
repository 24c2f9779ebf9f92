//! Lists the keys that match a pattern, with bounded work.

use bytes::Bytes;

use crate::call::Scan;
use crate::glob;
use crate::keyspace::{Database, Lookup, Page};
use crate::limits::{MAX_LISTED_KEYS, MAX_REPLY_BYTES};
use crate::reply::Reply;

/// Maximum number of keys that one page visits.
const MAX_PAGE_KEYS: usize = 1_000;
/// Maximum number of pages that a call without a cursor visits.
const MAX_PAGES: usize = MAX_LISTED_KEYS / MAX_PAGE_KEYS;
/// After this many steps of matching, a page ends. Ordinary patterns take about one for each byte.
const MAX_PAGE_STEPS: usize = 1 << 21;

/// Returns the matching keys of one page, for a caller that has cursors. It ignores `scan.cursor`.
pub fn scan_page<K: Lookup>(
    keys: &mut K,
    database: Database,
    scan: &Scan,
    after: Option<&[u8]>,
) -> Result<Page, K::Error> {
    if !scan.strings {
        return Ok(Page::default());
    }
    let limit = (scan.count as usize).clamp(1, MAX_PAGE_KEYS);
    let visited = keys.scan(database, &glob::prefix(&scan.pattern), after, limit)?;
    let (mut page, mut steps) = (Page { keys: Vec::new(), next: visited.next }, 0);
    for key in visited.keys {
        if glob::matches_counting(&scan.pattern, &key, &mut steps) {
            page.keys.push(key.clone());
        }
        if steps > MAX_PAGE_STEPS {
            page.next = Some(key);
            break;
        }
    }
    keys.spend(steps)?;
    Ok(page)
}

/// Returns all keys that match; `None` if they are too many or too large, or take too many steps.
///
/// Unlike [`scan_page`], this never continues in the middle of a page, so the keys need no order.
pub(crate) fn list<K: Lookup>(
    keys: &mut K,
    database: Database,
    pattern: &[u8],
) -> Result<Option<Vec<Bytes>>, K::Error> {
    let prefix = glob::prefix(pattern);
    let (mut found, mut bytes, mut steps, mut after) = (Vec::new(), 0, 0, None);
    // A full page may not know that it is the last.
    for _ in 0..=MAX_PAGES {
        let page = keys.scan(database, &prefix, after.as_deref(), MAX_PAGE_KEYS)?;
        for key in page.keys {
            let before = steps;
            if glob::matches_counting(pattern, &key, &mut steps) {
                bytes += key.len();
                found.push(key);
            }
            keys.spend(steps - before)?;
            if found.len() > MAX_LISTED_KEYS || bytes > MAX_REPLY_BYTES || steps > MAX_PAGES * MAX_PAGE_STEPS
            {
                return Ok(None);
            }
        }
        if page.next.is_none() {
            return Ok(Some(found));
        }
        after = page.next;
    }
    Ok(None)
}

/// The error for a [`list`] that has ended at a limit.
pub(crate) fn too_many_keys() -> Reply {
    Reply::error(format!(
        "a transaction or script lists at most {MAX_LISTED_KEYS} keys and {MAX_REPLY_BYTES} bytes; use a \
         longer prefix and a simpler pattern, or send the command by itself"
    ))
}

/// Picks a key of the first page that has any. The time is the seed, so all replicas pick the same.
pub(crate) fn random_key<K: Lookup>(keys: &mut K, database: Database) -> Result<Reply, K::Error> {
    let seed = xxhash_rust::xxh3::xxh3_64(&keys.now().unix.to_le_bytes());
    let mut after: Option<Bytes> = None;
    for _ in 0..MAX_PAGES {
        let mut page = keys.scan(database, b"", after.as_deref(), MAX_PAGE_KEYS)?;
        if let Some(place) = seed.checked_rem(page.keys.len() as u64) {
            return Ok(Reply::Bulk(page.keys.swap_remove(place as usize)));
        }
        after = page.next;
        if after.is_none() {
            return Ok(Reply::Null);
        }
    }
    Ok(Reply::error("too many keys have just expired; try again"))
}
