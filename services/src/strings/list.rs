//! Lists keys in the order of their bytes, without those that have expired.

use quorate_redis::{Database, Key};
use quorate_service::Extended;

use super::other;
use super::source::{COUNTERS, OTHERS, REGISTERS, Source};
use crate::names::{self, Listed, Page};

/// A page of names. It may end before its limit.
pub(crate) type Names = Page<(), Vec<u8>>;

/// Lists up to `limit` keys of a database that begin with `prefix` and follow `after`.
pub(crate) fn list(
    tables: &impl Extended,
    database: Database,
    prefix: &[u8],
    after: Option<&[u8]>,
    limit: usize,
) -> Names {
    let row_name = |name: &[u8]| other::row_name(Key { database, name }).into_bytes();
    let mut others = page(tables, &OTHERS, &row_name(prefix), after.map(row_name).as_deref(), limit);
    for name in others.rows.iter_mut().map(|(name, ())| name).chain(&mut others.next) {
        *name = other::key_name(name);
    }
    if database == 0 { merge(list_named(tables, prefix, after, limit), others, limit) } else { others }
}

/// Like [`list`], for counters and registers only.
pub(crate) fn list_named(tables: &impl Extended, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Names {
    let [counters, registers] =
        [COUNTERS, REGISTERS].map(|source| page(tables, &source, prefix, after, limit));
    merge(counters, registers, limit)
}

fn page(tables: &impl Extended, source: &Source, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Names {
    // The names of rows are UTF-8, which never contains this byte.
    let end = [prefix, &[0xff]].concat();
    let (prefix, after) = (prefix.to_vec(), after.map(<[u8]>::to_vec));
    let bounds = names::bounds(&prefix, after.as_ref(), Some(&end));
    names::page_within(tables, &source.table, bounds, limit, |record| {
        let exists = (source.end_of)(record)?.is_none_or(|end| !end.has_come(tables));
        Ok(Listed { value: exists.then_some(()), bytes: record.len() })
    })
}

fn merge(one: Names, other: Names, limit: usize) -> Names {
    // Beyond the end of an incomplete page, the other page may lack names between its own.
    let end = one.next.into_iter().chain(other.next).min();
    let rows = one.rows.into_iter().chain(other.rows);
    let mut rows: Vec<_> = rows.filter(|(name, ())| end.as_ref().is_none_or(|end| name <= end)).collect();
    rows.sort();
    rows.dedup();
    let is_too_long = rows.len() > limit;
    rows.truncate(limit);
    let next = if is_too_long { rows.last().map(|(name, ())| name.clone()) } else { end };
    Page { rows, next, bytes: one.bytes + other.bytes }
}
