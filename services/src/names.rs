//! Shared by the services: checks of names, and paged lists of rows by name.

use std::ops::{Bound, ControlFlow};

use quorate_service::codec::{self, CodecError};
use quorate_service::{Extended, Key, Refusal, Table, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Maximum length of a name, in bytes.
pub(super) const MAX_NAME_BYTES: usize = 256;
/// Maximum number of rows in a page.
pub(super) const MAX_ROWS: u32 = 1_000;
/// A page ends after the row that reaches this many bytes, because registers may be large.
pub(super) const MAX_PAGE_BYTES: usize = 1 << 20;
/// A row that a page leaves out counts as this many bytes more, so that it reads at most 4,096 of them.
const LEFT_OUT_BYTES: usize = 256;

const DEFAULT_ROWS: u32 = 100;

/// The counter or register that a request without a name uses.
pub const DEFAULT_NAME: &str = "default";

pub(super) fn default_name() -> String {
    DEFAULT_NAME.to_owned()
}

/// Refuses an empty or overlong name, and one with control characters.
pub(super) fn check(name: &str) -> Result<(), Refusal> {
    // The fast path: this runs on every command, and most names are printable ASCII.
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(|b| matches!(b, b' '..=b'~')) {
        return Ok(());
    }
    let refusal = if name.is_empty() {
        Refusal::of("bad_name.empty")
    } else if name.len() > MAX_NAME_BYTES {
        Refusal::of("bad_name.long").with("bytes", name.len())
    } else if let Some(control) = name.chars().find(|c| c.is_control()) {
        Refusal::of("bad_name.control").with("character", format_args!("{control:?}"))
    } else {
        return Ok(());
    };
    Err(refusal.with("max", MAX_NAME_BYTES).with_status(400))
}

/// Refuses a name with characters other than letters, digits, `-`, `_` and `.`. Such names are safe
/// before a colon, in a topic and in a file name.
pub(super) fn check_plain(what: &str, name: &str, most: usize) -> Result<(), Refusal> {
    let plain = |c: char| crate::letters::is_alphanumeric(c) || matches!(c, '-' | '_' | '.');
    if (1..=most).contains(&name.len()) && name.chars().all(plain) {
        return Ok(());
    }
    Err(Refusal::of("bad_name.plain")
        .with("name", name)
        .with("kind", what)
        .with("max", most)
        .with_status(400))
}

/// The texts for the refusals of [`check`] and [`check_plain`].
pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    Some(match key {
        "bad_name.control" => {
            "the name contains the control character {character}; use 1 to {max} bytes of UTF-8 without \
             control characters"
        }
        "bad_name.empty" => "the name is empty; use 1 to {max} bytes of UTF-8 without control characters",
        "bad_name.long" => {
            "the name takes {bytes} bytes; use 1 to {max} bytes of UTF-8 without control characters"
        }
        "bad_name.plain" => {
            "{name:?} is not a valid {kind} name: use 1 to {max} bytes of letters, digits, '-', '_' and '.'"
        }
        _ => return None,
    })
}

/// Selects a page of a list of names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Listing {
    /// Return only names that begin with this prefix.
    #[serde(default)]
    pub prefix: String,
    /// Return only names after this one. Pass the `next` of a page to get the following page.
    #[serde(default)]
    pub after: Option<String>,
    /// Maximum number of results, from 1 to 1,000.
    #[serde(default = "default_rows")]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_ROWS)))]
    pub limit: u32,
}

pub(super) fn default_rows() -> u32 {
    DEFAULT_ROWS
}

impl Listing {
    pub(super) fn check(&self) -> Result<(), Refusal> {
        check_limit(self.limit)
    }
}

pub(super) fn check_limit(limit: u32) -> Result<(), Refusal> {
    if (1..=MAX_ROWS).contains(&limit) {
        return Ok(());
    }
    let detail = format!("the limit is {limit}; use 1 to {MAX_ROWS}, and `after` to get the next ones");
    Err(Refusal::new("bad_limit", detail).with_status(400))
}

/// One page of a list, ordered by the bytes of the names.
pub(super) struct Page<V, K = String> {
    pub(super) rows: Vec<(K, V)>,
    /// The last name that the page covers, if more rows follow it.
    pub(super) next: Option<K>,
    /// How many bytes were read.
    pub(super) bytes: usize,
}

/// A row, as a page sees it.
pub(super) struct Listed<V> {
    /// `None` leaves the row out. So a page can be short or empty, although more rows follow.
    pub(super) value: Option<V>,
    pub(super) bytes: usize,
}

/// Reads the page of `table` that `listing` selects. `bytes_of` gives the size of a value.
pub(super) fn page<V: DeserializeOwned>(
    view: &View<'_>,
    table: &Table<String, V>,
    listing: &Listing,
    bytes_of: impl Fn(&V) -> usize,
) -> Result<Page<V>, Refusal> {
    page_of_records(view, table, listing, |record| {
        codec::decode(record).map(|value| Listed { bytes: bytes_of(&value), value: Some(value) })
    })
}

/// Like [`page`], with a function that decodes the rows.
pub(super) fn page_of_records<V, Stored>(
    view: &View<'_>,
    table: &Table<String, Stored>,
    listing: &Listing,
    decode: impl Fn(&[u8]) -> Result<Listed<V>, CodecError>,
) -> Result<Page<V>, Refusal> {
    listing.check()?;
    let Listing { prefix, after, limit } = listing;
    let end = end_of(prefix);
    Ok(page_within(view, table, bounds(prefix, after.as_ref(), end.as_ref()), *limit as usize, decode))
}

/// The bounds of the names from `prefix` to `end` that follow `after`.
pub(super) fn bounds<'a, K: Ord>(
    prefix: &'a K,
    after: Option<&'a K>,
    end: Option<&'a K>,
) -> (Bound<&'a K>, Bound<&'a K>) {
    let from = after.filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
    (from, end.map_or(Bound::Unbounded, Bound::Excluded))
}

/// Reads at most `limit` rows within `bounds`.
pub(super) fn page_within<K: Key + Clone + AsRef<[u8]>, V, Stored>(
    tables: &impl Extended,
    table: &Table<K, Stored>,
    bounds: (Bound<&K>, Bound<&K>),
    limit: usize,
    decode: impl Fn(&[u8]) -> Result<Listed<V>, CodecError>,
) -> Page<V, K> {
    let mut page = Page { rows: Vec::new(), next: None, bytes: 0 };
    let mut left_out = None;
    tables.range_records(table, bounds, decode, |name: K, row| {
        if page.rows.len() >= limit || page.bytes >= MAX_PAGE_BYTES {
            page.next = left_out.take().or_else(|| page.rows.last().map(|(last, _): &(K, V)| last.clone()));
            return ControlFlow::Break(());
        }
        page.bytes += name.as_ref().len() + row.bytes;
        if let Some(value) = row.value {
            left_out = None;
            page.rows.push((name, value));
        } else {
            page.bytes += LEFT_OUT_BYTES;
            left_out = Some(name);
        }
        ControlFlow::Continue(())
    });
    page
}

/// The smallest text that is greater than every text with this prefix, or `None` if there is none.
/// It replaces the last character that has a successor by that successor. UTF-8 sorts by bytes as
/// it does by characters, so the bound is also right for stored keys.
fn end_of(prefix: &str) -> Option<String> {
    let mut end = prefix.to_owned();
    while let Some(last) = end.pop() {
        if let Some(successor) = (last..=char::MAX).nth(1) {
            end.push(successor);
            return Some(end);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::end_of;

    #[test]
    fn the_end_of_a_prefix_sorts_after_every_text_with_that_prefix() {
        assert_eq!(end_of("ab").as_deref(), Some("ac"));
        assert_eq!(end_of("a\u{d7ff}").as_deref(), Some("a\u{e000}"), "there is no character in between");
        assert_eq!(end_of("a\u{10ffff}\u{10ffff}").as_deref(), Some("b"));
        assert_eq!(end_of("\u{10ffff}"), None);
        assert_eq!(end_of(""), None);
        assert!("z\u{10ffff}\u{10ffff}z" < end_of("z").unwrap().as_str());
    }
}
