//! Reads the log's files at start, and finds its end.
//!
//! A batch is only written after everything before it is on disk. So if a later batch exists, an
//! unreadable one was acknowledged. Otherwise, a crash may have interrupted its write. The log mark
//! decides which of both is true (`log/mark.rs`).

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::batch::{BLOCK, HEADER, Header, padded};
use super::disk;
use super::index::Index;
use crate::fs::FileSystem;
use crate::log::LogMark;
use crate::log::extent::Extent;
use crate::log::tail::{Tail, TornTail, damaged};
use crate::raft_types::LogId;

/// The contents of the log's files.
pub(super) struct Recovered {
    /// The header of the last batch. `None` if no batch can be read.
    pub(super) last: Option<Header>,
    pub(super) index: Index,
    /// The number and the used bytes of each file, oldest first. They are whole blocks, even if the
    /// file ends within the last one.
    pub(super) files: VecDeque<(u64, u64)>,
    pub(super) tail: Tail,
    pub(super) torn: Option<TornTail>,
}

/// Reads the files `numbers` in `dir`. Changes nothing.
pub(super) fn recover(
    fs: &dyn FileSystem,
    dir: &Path,
    numbers: &[u64],
    cache_bytes: usize,
) -> io::Result<Recovered> {
    // Files before a gap are not needed: they are deleted in order, but after a power cut, a
    // deleted one can be there again.
    let gap = numbers.windows(2).rposition(|pair| pair[0] + 1 != pair[1]).map_or(0, |at| at + 1);
    let numbers = &numbers[gap..];
    let found = read(fs, dir, numbers, cache_bytes)?;
    if found.tail.damage.is_some() {
        // Damage to a file whose entries are purged does no harm.
        for from in 1..numbers.len() {
            let later = read(fs, dir, &numbers[from..], cache_bytes)?;
            if later.tail.damage.is_none() && later.check_complete().is_ok() {
                return Ok(later);
            }
        }
    }
    Ok(found)
}

fn read(fs: &dyn FileSystem, dir: &Path, numbers: &[u64], cache_bytes: usize) -> io::Result<Recovered> {
    let mut reader = Reader { dir, last: None, torn: None, later: None, index: Index::new(cache_bytes) };
    let mut files = VecDeque::new();
    for &number in numbers {
        let mut bytes = fs.read(&dir.join(disk::name(number)))?;
        // A file that ends within a block has the same batches before and after it is extended.
        bytes.resize(padded(bytes.len() as u64) as usize, 0);
        let used = reader.follow(number, &bytes);
        if used > 0 {
            files.push_back((number, used as u64));
        }
        reader.look_for_later(number, &bytes[used..]);
    }
    let Reader { last, torn, later, index, .. } = reader;
    let (number, offset) = files.back().copied().unwrap_or((numbers.first().copied().unwrap_or_default(), 0));
    let file = dir.join(disk::name(number));
    let unreadable = later.is_some() || last.is_none();
    let damage = unreadable.then(|| format!("{} cannot be read from byte {offset} on", file.display()));
    let reached = last.as_ref().map_or_else(LogMark::default, |last| LogMark {
        last: last.extent.last,
        vote: last.extent.vote,
        end: last.to,
    });
    let written = reached.end.max(later.unwrap_or(0)).max(torn.as_ref().map_or(0, |torn| torn.to));
    let tail = Tail { reached, file, offset, written, damage };
    let torn = torn.map(|torn| TornTail { file: torn.file, bytes: torn.bytes });
    Ok(Recovered { last, index, files, tail, torn })
}

/// The bytes of all intact batches in the file `number`, whether they continue the log or not. For
/// the checks of the simulated disk.
pub(crate) fn intact_batches(number: u64, mut file: Vec<u8>) -> Vec<Range<u64>> {
    file.resize(padded(file.len() as u64) as usize, 0);
    let batch_at = |at: usize| {
        let header = Header::read(&file[at..]).filter(|header| header.segment == number)?;
        header.entries(&file[at..]).map(|_| at as u64..(at + HEADER) as u64 + header.length)
    };
    (0..file.len()).step_by(BLOCK).filter_map(batch_at).collect()
}

impl Recovered {
    /// Checks that no entry is missing.
    ///
    /// # Errors
    /// `InvalidData` if one is.
    pub(super) fn check_complete(&self) -> io::Result<()> {
        let Some(Extent { last, purged, .. }) = self.last.as_ref().map(|last| &last.extent) else {
            return Ok(());
        };
        let Some(last) = last.filter(|last| Some(*last) > *purged) else { return Ok(()) };
        let first = purged.map_or(0, |id: LogId| id.index + 1);
        let found = self.index.range();
        if found.start == first && self.index.log_id(last.index) == Some(last) {
            return Ok(());
        }
        Err(damaged(format!(
            "entry {first} is missing at the beginning of the log (the entries {found:?} exist)"
        )))
    }
}

/// A batch with a header but without all of its entries.
struct Torn {
    file: PathBuf,
    bytes: u64,
    to: u64,
}

struct Reader<'a> {
    dir: &'a Path,
    /// The header of the last batch.
    last: Option<Header>,
    /// The incomplete batch after it.
    torn: Option<Torn>,
    /// The end of the last batch that cannot follow, because others are missing before it.
    later: Option<u64>,
    index: Index,
}

impl Reader<'_> {
    /// Reads the batches at the beginning of a file that continue the log. Returns their length.
    /// The file consists of whole blocks.
    fn follow(&mut self, number: u64, file: &[u8]) -> usize {
        let mut at = 0;
        while let Some(header) = Header::read(&file[at..]) {
            let follows =
                self.last.as_ref().is_none_or(|last| header.log == last.log && header.from == last.to);
            if header.segment != number || !follows {
                break;
            }
            let Some(entries) = header.entries(&file[at..]) else {
                let file = self.dir.join(disk::name(number));
                self.torn = Some(Torn { file, bytes: header.batch_length(), to: header.to });
                break;
            };
            for (entry, span) in entries {
                self.index.push(entry, span);
            }
            self.index.fit(&header.extent);
            self.index.assign(number, at as u32);
            at += header.batch_length() as usize;
            (self.last, self.torn) = (Some(header), None);
        }
        at
    }

    /// Looks for batches that are on disk although some before them cannot be read.
    fn look_for_later(&mut self, number: u64, rest: &[u8]) {
        let follows = |header: &Header| match &self.last {
            Some(last) => header.log == last.log && header.from > last.to,
            None => true,
        };
        let headers = rest.chunks(BLOCK).filter_map(Header::read);
        let later = headers.filter(|header| header.segment == number && follows(header));
        self.later = later.map(|header| header.to).max().max(self.later);
    }
}
