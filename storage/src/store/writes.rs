//! Writes changes to sled's tree, and large values to their file.

use std::io;
use std::path::Path;

use super::values::{Pointer, Survey, ValueFile, ValueWriter, is_large};
use super::{Change, Db, META_ROW, PAGE_ROWS};
use crate::fs::free_bytes;

/// Number of changes that are written at once. sled reads and locks all pages of a batch before it
/// writes any, and a read of such a page waits.
pub(super) const SLICE: usize = 16;

/// sled splits a full page in the middle, so a run of new keys in their order would leave all pages half
/// empty. Therefore `EARLY` of each `GROUP` short rows go first, and the others then fill those pages.
const EARLY: usize = 8;
const GROUP: usize = 15;
/// Maximum number of rows that wait for that second pass.
const MAX_LATE: usize = 16 * PAGE_ROWS;

/// Old values move to the file only while the disk has this many bytes free. All servers move them
/// at the same time, and a full disk would stop them all.
const ROOM_TO_MOVE: u64 = 256 << 20;

/// Writes `changes` without syncing them. Without `values`, large values stay in their pages.
pub(super) fn write(
    db: &Db,
    mut values: Option<&mut ValueWriter>,
    changes: &mut dyn Iterator<Item = Change<'_>>,
) -> io::Result<()> {
    let mut short = ShortRows::default();
    for (key, value) in changes {
        match (value, values.as_deref_mut()) {
            // Never in a batch: sled would keep the pages that become empty, also in memory. Keys
            // that grow, such as those of events and jobs, would leave ever more of them.
            (None, values) => {
                let old = db.remove(&key)?.and_then(|old| Pointer::decode(&old));
                values.into_iter().for_each(|values| values.changed(&key, old, None));
            }
            (Some(value), Some(values)) if is_large(value) || values.knows(&key) => {
                replace(db, values, &key, value)?;
            }
            (Some(value), _) => short.push(db, key, value)?,
        }
    }
    short.finish(db)
}

/// Writes the rows that stay in their pages.
#[derive(Default)]
struct ShortRows<'a> {
    count: usize,
    early: Vec<(Vec<u8>, &'a [u8])>,
    late: Vec<(Vec<u8>, &'a [u8])>,
}

impl<'a> ShortRows<'a> {
    fn push(&mut self, db: &Db, key: Vec<u8>, value: &'a [u8]) -> io::Result<()> {
        let pass = if self.count % GROUP < EARLY { &mut self.early } else { &mut self.late };
        pass.push((key, value));
        self.count += 1;
        if self.early.len() == SLICE {
            insert(db, &mut self.early)?;
        }
        if self.late.len() == MAX_LATE { self.finish(db) } else { Ok(()) }
    }

    fn finish(&mut self, db: &Db) -> io::Result<()> {
        insert(db, &mut self.early)?;
        insert(db, &mut self.late)
    }
}

/// Moves `rows` into the tree.
fn insert(db: &Db, rows: &mut Vec<(Vec<u8>, &[u8])>) -> io::Result<()> {
    for slice in rows.chunks(SLICE) {
        let mut batch = sled::Batch::default();
        slice.iter().for_each(|(key, value)| batch.insert(&key[..], *value));
        db.apply_batch(batch)?;
    }
    rows.clear();
    Ok(())
}

/// Writes a row that has a pointer, or gets one.
fn replace(db: &Db, values: &mut ValueWriter, key: &[u8], value: &[u8]) -> io::Result<()> {
    let new = is_large(value).then(|| values.write(value)).transpose()?;
    let old = match new {
        Some(pointer) => db.insert(key, pointer.encode())?,
        None => db.insert(key, value)?,
    };
    values.changed(key, old.and_then(|old| Pointer::decode(&old)), new);
    Ok(())
}

/// Scans the rows of the store in `dir` to find the free space in `file`. Then moves the large
/// values that are still in their pages; the next sync makes that durable.
pub(super) fn begin(db: &Db, dir: &Path, file: &ValueFile) -> io::Result<ValueWriter> {
    let mut survey = Survey::default();
    let mut to_move = Vec::new();
    for row in db.iter() {
        let (key, stored) = row?;
        match Pointer::decode(&stored) {
            Some(pointer) => survey.add(&key, pointer),
            None if is_large(&stored) && *key != *META_ROW => to_move.push(key),
            None => {}
        }
    }
    let mut values = ValueWriter::new(file, survey)?;
    for (moved, key) in to_move.iter().enumerate() {
        if free_bytes(dir)? < ROOM_TO_MOVE {
            tracing::warn!(
                values = to_move.len() - moved,
                dir = %dir.display(),
                "too little disk space to move large values out of the tables' pages, so flushes stay \
                 slow. Free some space, then restart the server"
            );
            break;
        }
        if let Some(value) = db.get(key)? {
            replace(db, &mut values, key, &value)?;
        }
    }
    Ok(values)
}
