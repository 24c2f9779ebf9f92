//! Checks that recovery never writes over an intact record.
//!
//! A server has read the log before it could overwrite a record, so its clients would notice nothing
//! until a later start, and then only if no other server had a copy.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use super::tree::{Inode, Tree};
use crate::log;

/// The bytes of the batches that were intact when the server started, by the inode of their file.
#[derive(Debug, Default)]
pub(super) struct IntactRecords(BTreeMap<u64, Vec<Range<u64>>>);

impl IntactRecords {
    pub(super) fn find(tree: &Tree) -> Self {
        let of_file = |path: &Path, inode: &Inode| {
            let number = log::segment_number(path.file_name()?)?;
            Some((inode.number, log::intact_batches(number, inode.file().ok()?.read_all())))
        };
        Self(tree.files().iter().filter_map(|(path, inode)| of_file(path, inode)).collect())
    }

    /// A file with another name is no longer part of the log: it is used again.
    pub(super) fn release(&mut self, inode: &Inode) {
        self.0.remove(&inode.number);
    }

    /// # Panics
    /// If the bytes `changed` of the file belong to an intact batch.
    pub(super) fn check(&self, inode: &Inode, path: &Path, changed: Range<u64>) {
        for batch in self.0.get(&inode.number).into_iter().flatten() {
            assert!(
                batch.end.min(changed.end) <= batch.start.max(changed.start),
                "recovery never writes over an intact record: the bytes {changed:?} of {} were changed, \
                 but a batch is at {batch:?}",
                path.display()
            );
        }
    }
}
