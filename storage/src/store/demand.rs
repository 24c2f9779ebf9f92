//! Estimates the free disk space that a flush needs.
//!
//! The estimate errs on the low side. A flush that waits in vain would keep deletes from freeing the disk.

use std::io;
use std::path::Path;

use super::{Change, PAGE_ROWS, is_large, slabs};

/// The space for the large values among `changes`, and for new copies of the pages that they touch.
pub(super) fn least_room(
    tree: &sled::Tree<PAGE_ROWS>,
    dir: &Path,
    changes: &mut dyn Iterator<Item = Change<'_>>,
) -> io::Result<u64> {
    let (mut changes, mut large, mut copied_rows) = (changes.peekable(), 0, 0);
    while let Some((first, _)) = changes.peek() {
        // sled hides the bounds of its pages, so these rows stand for one.
        let rows = tree.range(&first[..]..).keys().take(PAGE_ROWS).collect::<io::Result<Vec<_>>>()?;
        let (last, mut kept) = (rows.get(PAGE_ROWS - 1), rows.len());
        while let Some((_, value)) = changes.next_if(|(key, _)| last.is_none_or(|last| key[..] <= last[..])) {
            match value {
                None => kept = kept.saturating_sub(1),
                Some(value) if is_large(value) => large += value.len() as u64,
                Some(_) => {}
            }
        }
        copied_rows += kept as u64;
    }
    Ok(large + slabs::growth(dir, copied_rows / PAGE_ROWS as u64)?)
}
