//! Runs the commands that change nothing.

use bytes::Bytes;

use crate::call::{KeyName, Read, Scan};
use crate::keyspace::{Database, Entry, Key, Lookup, Value};
use crate::limits::{MAX_KEY_BYTES, MAX_REPLY_BYTES, check_database};
use crate::reply::Reply;
use crate::scan::{list, random_key, too_many_keys};

/// Runs a read. The errors of Redis are replies; `Err` comes only from `keys`.
pub fn query<K: Lookup>(keys: &mut K, database: Database, read: &Read) -> Result<Reply, K::Error> {
    if let Err(error) = check_database(database).and_then(|()| read.check()) {
        return Ok(error);
    }
    let now = keys.now();
    let mut get = |name: &KeyName| lookup(keys, Key { database, name });
    Ok(match read {
        Read::Get { key } => value_or_null(get(key)?),
        Read::GetAll { keys: names } => get_all(keys, database, names)?,
        Read::GetRange { key, start, end } => {
            let value = get(key)?.map(|entry| entry.value.into_bytes()).unwrap_or_default();
            Reply::bulk(range(&value, *start, *end).to_vec())
        }
        Read::Length { key } => Reply::Integer(get(key)?.map_or(0, |entry| entry.value.bytes().len() as i64)),
        Read::Digest { key } => get(key)?.map_or(Reply::Null, |entry| Reply::bulk(digest(&entry.value))),
        Read::Exists { keys: names } => {
            let count = names.iter().try_fold(0, |count, key| Ok(count + i64::from(get(key)?.is_some())));
            Reply::Integer(count?)
        }
        Read::Type { key } => Reply::simple(if get(key)?.is_some() { "string" } else { "none" }),
        Read::Ttl { key, unit } => Reply::Integer(match get(key)? {
            None => -2,
            Some(entry) => entry.deadline.map_or(-1, |deadline| unit.express(deadline, now)),
        }),
        Read::Keys { pattern } => list(keys, database, pattern)?.map_or_else(too_many_keys, array),
        Read::Scan(scan) => scan_at_once(keys, database, scan)?,
        Read::RandomKey => random_key(keys, database)?,
        Read::Size => {
            list(keys, database, b"*")?.map_or_else(too_many_keys, |found| Reply::Integer(found.len() as i64))
        }
        Read::Time => {
            let (seconds, micros) = (now.unix / 1_000, now.unix % 1_000 * 1_000);
            array(vec![seconds.to_string().into(), micros.to_string().into()])
        }
    })
}

/// Like [`Lookup::get`], for a name of any length.
pub(crate) fn lookup<K: Lookup>(keys: &mut K, key: Key<'_>) -> Result<Option<Entry>, K::Error> {
    if key.name.len() > MAX_KEY_BYTES { Ok(None) } else { keys.get(key) }
}

pub(crate) fn value_or_null(entry: Option<Entry>) -> Reply {
    entry.map_or(Reply::Null, |entry| Reply::Bulk(entry.value.into_bytes()))
}

/// The 64-bit XXH3 of a value, in hexadecimal.
pub(crate) fn digest(value: &Value) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(&value.bytes()))
}

fn array(strings: Vec<Bytes>) -> Reply {
    Reply::Array(strings.into_iter().map(Reply::Bulk).collect())
}

fn get_all<K: Lookup>(keys: &mut K, database: Database, names: &[KeyName]) -> Result<Reply, K::Error> {
    let (mut values, mut bytes) = (Vec::with_capacity(names.len()), 0);
    for name in names {
        let value = value_or_null(lookup(keys, Key { database, name })?);
        if let Reply::Bulk(value) = &value {
            bytes += value.len();
        }
        if bytes > MAX_REPLY_BYTES {
            return Ok(Reply::error(format!(
                "the values have more than {MAX_REPLY_BYTES} bytes; ask for fewer keys at a time"
            )));
        }
        values.push(value);
    }
    Ok(Reply::Array(values))
}

/// The bytes from `start` to `end`, both included. Negative positions count from the end, and
/// positions outside the value move to its nearest byte.
fn range(value: &[u8], start: i64, end: i64) -> &[u8] {
    if end < start && start < 0 {
        return &[];
    }
    let length = value.len() as i64;
    let place = |position: i64| if position < 0 { (position + length).max(0) } else { position.min(length) };
    value.get(place(start) as usize..(place(end) + 1).min(length) as usize).unwrap_or_default()
}

/// `COUNT` is only a hint, so a scan may end with its first reply.
fn scan_at_once<K: Lookup>(keys: &mut K, database: Database, scan: &Scan) -> Result<Reply, K::Error> {
    if scan.cursor != 0 {
        return Ok(Reply::error("invalid cursor: in a transaction or script, SCAN begins at 0"));
    }
    let found = if scan.strings { list(keys, database, &scan.pattern)? } else { Some(Vec::new()) };
    Ok(found.map_or_else(too_many_keys, |found| Reply::Array(vec![Reply::bulk("0"), array(found)])))
}
