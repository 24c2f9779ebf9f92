//! Reads keys, and bounds the work of one command or query.

use quorate_redis::{Bytes, Database, Deadline, Entry, Key, Page};
use quorate_service::{Extended, Refusal};

use crate::expiry::End;
use crate::strings::{self, Name, Row};

/// Maximum work of one command or query, as the number of bytes that could be read in the same time.
const MAX_WORK: usize = 256 << 20;
/// The work of reading or writing a row that may be on disk.
const ROW_WORK: usize = 4 << 10;
/// The work of writing a byte.
const WRITE_WORK: usize = 4;
/// The work of a step that the interpreter reports.
const STEP_WORK: usize = 16;
/// Maximum number of pages that one command or query lists. A page may walk over all removed rows that
/// are not flushed yet. Replicas differ in those, so they cannot be counted.
const MAX_PAGES: usize = 64;
/// What a page costs its log entry besides its rows.
const PAGE_BYTES: usize = 256 << 10;
/// What a row costs its log entry besides its bytes. The size of an entry already bounds their number.
const ROW_BYTES: usize = 256;

/// What a command or query has used so far.
#[derive(Default)]
pub(super) struct Meter {
    pages: usize,
    rows: usize,
    pub(super) read: usize,
    pub(super) written: usize,
    steps: usize,
}

impl Meter {
    pub(super) fn work(&self) -> usize {
        self.rows * ROW_WORK + self.read + self.written * WRITE_WORK + self.steps * STEP_WORK
    }

    /// What the command charges to its log entry.
    pub(super) fn spent(&self) -> usize {
        self.pages * PAGE_BYTES + self.rows * ROW_BYTES + self.read + self.written + self.steps * STEP_WORK
    }

    pub(super) fn check(&self) -> Result<(), Refusal> {
        if self.work() > MAX_WORK || self.pages > MAX_PAGES {
            return Err(too_large());
        }
        Ok(())
    }

    /// Like [`Self::check`], for a command that may write `max_written` bytes.
    pub(super) fn check_write(&self, max_written: usize) -> Result<(), Refusal> {
        if self.written > max_written { Err(too_large()) } else { self.check() }
    }

    pub(super) fn row<'a>(&mut self, tables: &impl Extended, name: &'a Name) -> Result<Row<'a>, Refusal> {
        let row = name.read(tables);
        self.rows += 1;
        self.read += row.size();
        self.check().map(|()| row)
    }

    pub(super) fn get(&mut self, tables: &impl Extended, key: Key<'_>) -> Result<Option<Entry>, Refusal> {
        let name = Name::of(key);
        let row = self.row(tables, &name)?;
        let deadline = row.end().and_then(|end| {
            let unix = if let End::Dated { unix, .. } = end { Some(unix) } else { None };
            Some(Deadline { uptime: end.deadline(tables)?, unix })
        });
        Ok(row.value().map(|value| Entry { value, deadline }))
    }

    pub(super) fn last_write(&mut self, tables: &impl Extended, key: Key<'_>) -> Result<u64, Refusal> {
        let name = Name::of(key);
        Ok(name.last_write(tables, &self.row(tables, &name)?))
    }

    pub(super) fn scan(
        &mut self,
        tables: &impl Extended,
        database: Database,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, Refusal> {
        let page = strings::list(tables, database, prefix, after, limit);
        self.pages += 1;
        self.rows += page.rows.len();
        self.read += page.bytes;
        self.check()?;
        let keys = page.rows.into_iter().map(|(name, ())| Bytes::from(name)).collect();
        Ok(Page { keys, next: page.next.map(Bytes::from) })
    }

    pub(super) fn step(&mut self, steps: usize) -> Result<(), Refusal> {
        self.steps += steps;
        self.check()
    }
}

fn too_large() -> Refusal {
    Refusal::of("too_large.work").with_status(413)
}
