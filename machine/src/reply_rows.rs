//! The rows of replies that do not fit into the rows of their sessions.
//!
//! Each row contains the replies of one session in one log entry. A [`Directory`] in memory says
//! which sequences each row contains. So a command with a new sequence reads no rows, and no table
//! is scanned while an entry is applied.
//!
//! Invariants:
//! - The key of a row contains the lowest of its sequences.
//! - The rows depend only on the log. Directories do not survive a restart, and are dropped when
//!   they take too much memory. Then they are read from the rows again, which stay the same.
//! - A directory that is in memory is complete.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_service::codec::{self, CodecError, Raw};
use quorate_service::tables::{Table, Tables};

use super::reply_index::{Kept, ReplyIndex, each_kept};
use super::session_row::Session;

/// Replies by session and lowest sequence. Each row is a list of [`Kept`].
const REPLIES: Table<(u64, u64), Bytes> = Table::new("replies");
/// Maximum number of ranges in all directories. They take up to about 16 MiB.
const MAX_RANGES: usize = 1 << 16;
/// Size of the recalled rows above which they are dropped, in bytes.
const MAX_RECALLED_BYTES: usize = 16 << 20;

/// A map for lookups by number. The machine assigns the numbers, so clients cannot choose keys that
/// collide.
#[expect(clippy::disallowed_types, reason = "its seed is fixed, so its order is not random")]
pub(super) type ByNumber<V> = std::collections::HashMap<u64, V, foldhash::fast::FixedState>;

/// The directories that are in memory, by session.
#[derive(Default)]
pub(super) struct ReplyRows {
    directories: ByNumber<Directory>,
    /// The number of ranges in all directories.
    ranges: usize,
    /// The rows that retries in the current entry have read. The replies at a key never change.
    recalled: BTreeMap<(u64, u64), (Bytes, ReplyIndex)>,
    recalled_bytes: usize,
}

/// The rows of one session, by lowest sequence.
type Directory = Vec<Row>;

/// What a row contains.
pub(super) struct Row {
    /// The first and last sequence of each range, in ascending order. There is at least one.
    ranges: Vec<(u64, u64)>,
    /// The number of replies, and their total [`size`].
    replies: u32,
    bytes: u64,
}

impl Row {
    fn of(list: &[u8]) -> Result<Self, CodecError> {
        let mut row = Self { ranges: Vec::new(), replies: 0, bytes: 0 };
        for kept in each_kept(list) {
            let (sequence, _, outcome) = kept?;
            match row.ranges.last_mut() {
                Some((_, last)) if last.checked_add(1) == Some(sequence) => *last = sequence,
                _ => row.ranges.push((sequence, sequence)),
            }
            row.replies += 1;
            row.bytes += size(outcome.len());
        }
        row.ranges.sort_unstable();
        if row.ranges.is_empty() {
            return Err(CodecError::Malformed("a row of replies is empty".to_owned()));
        }
        Ok(row)
    }

    fn lowest(&self) -> u64 {
        self.ranges.first().map_or(0, |(first, _)| *first)
    }

    fn highest(&self) -> u64 {
        self.ranges.last().map_or(0, |(_, last)| *last)
    }

    fn contains(&self, sequence: u64) -> bool {
        let begun = self.ranges.partition_point(|(first, _)| *first <= sequence);
        self.ranges[..begun].last().is_some_and(|(_, last)| sequence <= *last)
    }
}

fn ranges_of(directory: &[Row]) -> usize {
    directory.iter().map(|row| row.ranges.len()).sum()
}

impl ReplyRows {
    /// Writes the replies of one entry, a list of [`Kept`], as a new row.
    pub(super) fn add(
        &mut self,
        tables: &mut Tables<'_>,
        id: u64,
        session: &mut Session,
        list: &[u8],
    ) -> Result<(), CodecError> {
        let row = Row::of(list)?;
        // The row is new: no row contained these sequences.
        tables.put_new_as(&REPLIES, &(id, row.lowest()), &Raw(list));
        if session.rows == 0 {
            self.directories.entry(id).or_default();
        }
        session.rows += 1;
        session.blocks += u32::from(row.replies > 1);
        if let Some(directory) = self.directories.get_mut(&id) {
            self.ranges += row.ranges.len();
            let place = directory.partition_point(|other| other.lowest() < row.lowest());
            directory.insert(place, row);
        }
        Ok(())
    }

    /// Returns the reply to `sequence`, if it is in a row.
    pub(super) fn find(
        &mut self,
        tables: &Tables<'_>,
        id: u64,
        session: &Session,
        sequence: u64,
    ) -> Result<Option<Kept<'_>>, CodecError> {
        if session.rows == 0 {
            return Ok(None);
        }
        let directory = self.directory(tables, id)?;
        let begun = directory.partition_point(|row| row.lowest() <= sequence);
        let row = directory[..begun].iter().rev().find(|row| row.contains(sequence));
        let Some(key) = row.map(|row| (id, row.lowest())) else { return Ok(None) };
        if self.recalled_bytes > MAX_RECALLED_BYTES {
            self.drop_recalled();
        }
        let (list, index) = match self.recalled.entry(key) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let list = tables.get(&REPLIES, &key).unwrap_or_default();
                self.recalled_bytes += list.len();
                unknown.insert((list, ReplyIndex::default()))
            }
        };
        index.find(list, sequence)
    }

    /// Drops the copies of rows that [`Self::find`] has made.
    pub(super) fn drop_recalled(&mut self) {
        self.recalled.clear();
        self.recalled_bytes = 0;
    }

    /// Removes the acknowledged replies. A row that also contains others is written again without
    /// them.
    pub(super) fn forget(
        &mut self,
        tables: &mut Tables<'_>,
        id: u64,
        session: &mut Session,
    ) -> Result<(), CodecError> {
        if session.rows == 0 {
            return Ok(());
        }
        let directory = self.directory(tables, id)?;
        let begun = directory.partition_point(|row| row.lowest() <= session.acked);
        let old: Vec<Row> = directory.drain(..begun).collect();
        self.ranges -= ranges_of(&old);
        for row in old {
            let key = (id, row.lowest());
            let mut left = Vec::new();
            if row.highest() <= session.acked {
                count_down(tables, session, row.replies, row.bytes);
            } else if let Some(list) = tables.get(&REPLIES, &key) {
                retain(tables, &list, &mut left, session)?;
            }
            tables.remove(&REPLIES, &key);
            tables.count_down("a session's number of rows", &mut session.rows, 1);
            let block = u32::from(row.replies > 1);
            tables.count_down("a session's number of blocks", &mut session.blocks, block);
            if !left.is_empty() {
                self.add(tables, id, session, &left)?;
            }
        }
        if session.rows == 0 {
            self.drop_directory(id);
        }
        Ok(())
    }

    /// Removes all rows of the session.
    pub(super) fn forget_all(&mut self, tables: &mut Tables<'_>, id: u64, session: &Session) {
        if session.rows == 0 {
            return;
        }
        match self.drop_directory(id) {
            Some(directory) => {
                directory.iter().for_each(|row| tables.remove(&REPLIES, &(id, row.lowest())));
            }
            None => remove_all(tables, id, session),
        }
    }

    /// Drops the directory of a session, because it has ended or has no rows any more.
    pub(super) fn drop_directory(&mut self, id: u64) -> Option<Directory> {
        let directory = self.directories.remove(&id)?;
        self.ranges -= ranges_of(&directory);
        Some(directory)
    }

    /// Drops all directories if they take too much memory.
    pub(super) fn limit(&mut self) {
        if self.ranges > MAX_RANGES {
            *self = Self::default();
        }
    }

    /// The directory of a session that has rows. Reads it from the rows if it is not in memory.
    fn directory(&mut self, tables: &Tables<'_>, id: u64) -> Result<&mut Directory, CodecError> {
        if !self.directories.contains_key(&id) {
            let mut directory = Directory::new();
            let mut read = Ok(());
            let from = (id, 0);
            let to = (id, u64::MAX);
            tables.range(&REPLIES, (Bound::Included(&from), Bound::Included(&to)), |_, list| {
                match Row::of(&list) {
                    Ok(row) => directory.push(row),
                    Err(error) => {
                        read = Err(error);
                        return ControlFlow::Break(());
                    }
                }
                ControlFlow::Continue(())
            });
            read?;
            self.ranges += ranges_of(&directory);
            self.directories.insert(id, directory);
        }
        Ok(self.directories.entry(id).or_default())
    }
}

/// Removes all rows of a session without its directory.
pub(super) fn remove_all(tables: &mut Tables<'_>, id: u64, session: &Session) {
    if session.rows == 0 {
        return;
    }
    let mut rows = Vec::with_capacity(session.rows as usize);
    let from = (id, 0);
    let to = (id, u64::MAX);
    tables.range(&REPLIES, (Bound::Included(&from), Bound::Included(&to)), |key, _| {
        rows.push(key);
        ControlFlow::Continue(())
    });
    for key in &rows {
        tables.remove(&REPLIES, key);
    }
}

/// Appends the unacknowledged replies in `list` to `left`. Subtracts the others from the session's
/// counts, and returns their number.
pub(super) fn retain(
    tables: &Tables<'_>,
    list: &[u8],
    left: &mut Vec<u8>,
    session: &mut Session,
) -> Result<u32, CodecError> {
    let mut forgotten = 0;
    for kept in each_kept(list) {
        let kept = kept?;
        if kept.0 > session.acked {
            codec::push_item(&kept, left);
        } else {
            forgotten += 1;
            count_down(tables, session, 1, size(kept.2.len()));
        }
    }
    Ok(forgotten)
}

/// Subtracts forgotten replies from the session's counts.
fn count_down(tables: &Tables<'_>, session: &mut Session, replies: u32, bytes: u64) {
    tables.count_down("a session's number of replies", &mut session.replies, replies);
    tables.count_down("the bytes of a session's replies", &mut session.reply_bytes, bytes);
}

/// The size of a reply for the limit: the size of its outcome plus a constant, in bytes.
pub(super) fn size(outcome: usize) -> u64 {
    outcome as u64 + 32
}
