//! The log's files on disk.
//!
//! The files are numbered. Each is filled with zeros and synced before it is used, or was used
//! before. So a write only replaces bytes, and its sync does not also have to write metadata, such
//! as the length of the file. If there is no time for the zeros, their space is only reserved: the log
//! must also be able to write when another program has filled the disk.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::OFlags;

use super::batch::{BLOCK, padded};
use crate::files;
use crate::fs::{File, FileSystem, Open};
use crate::sometimes;

const SUFFIX: &str = ".wal";
/// Maximum size of one write to a file, in bytes.
const PIECE: usize = 1 << 20;
/// The zeros of a file take at most this fraction of the free space. They only make writes faster, while
/// a flush or a compaction that finds the disk full stops the server.
const ZEROS_FRACTION: u64 = 4;

/// The name of the file `number`. Names sort by age.
pub(super) fn name(number: u64) -> String {
    format!("{number:020}{SUFFIX}")
}

/// The number of the file with this name; `None` if it is not a file of the log.
pub(crate) fn segment_number(name: &OsStr) -> Option<u64> {
    name.to_str()?.strip_suffix(SUFFIX)?.parse().ok()
}

/// The numbers of the files in `dir`, sorted.
pub(super) fn numbers(fs: &dyn FileSystem, dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for name in fs.names(dir)? {
        numbers.extend(segment_number(&name?));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Syncs the file `number`, whose batches end at byte `used`. If the file was cut before that,
/// restores the zeros at its end.
pub(super) fn settle(fs: &dyn FileSystem, dir: &Path, number: u64, used: u64) -> io::Result<()> {
    let file = fs.open(&dir.join(name(number)), Open::WRITE)?;
    if file.size()? < used {
        file.set_len(used)?;
    }
    file.sync_all()
}

/// Erases the header of the incomplete batch at `offset` in the file `number`. Otherwise the batch
/// could be complete again at the next start, if it lacks only zeros and the file is extended.
pub(super) fn erase_header(fs: &Arc<dyn FileSystem>, dir: &Path, number: u64, offset: u64) -> io::Result<()> {
    SegmentFile::open(fs, dir.join(name(number)), OFlags::DSYNC)?.write(&[0], offset, &mut Buffer::default())
}

/// Opens the file `number` for writes. Creates it if necessary, and fills it with zeros up to
/// `size`. If the file does not exist, it can replace the file `old`, which is no longer needed.
/// Everything is on disk afterwards. Once `has_time` returns false, it only reserves the rest.
pub(super) fn prepare(
    fs: &Arc<dyn FileSystem>,
    dir: &Path,
    number: u64,
    size: u64,
    old: Option<u64>,
    has_time: impl FnMut() -> bool,
) -> io::Result<SegmentFile> {
    let path = dir.join(name(number));
    if let Some(old) = old {
        sometimes::FILE_REUSED.reach();
        fs.rename(&dir.join(name(old)), &path)?;
    }
    // Without DSYNC, so that the zeros need one sync in all.
    let mut segment = SegmentFile::open(fs, path.clone(), OFlags::empty())?;
    // If the free space is unknown, the writes show whether the zeros fit.
    let room = fs.free_bytes(dir).map_or(u64::MAX, |free| free / ZEROS_FRACTION);
    segment.extend(size, room, has_time)?;
    files::sync_with_dir(&**fs, &*segment.file, dir)?;
    SegmentFile::open(fs, path, OFlags::DSYNC)
}

/// A file that is open for writes.
#[derive(Debug)]
pub(super) struct SegmentFile {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    file: Box<dyn File>,
    /// Writes bypass the page cache. This halves the slowest syncs when several servers share a
    /// disk. Not all file systems support it.
    direct: bool,
    flags: OFlags,
}

impl SegmentFile {
    fn open(fs: &Arc<dyn FileSystem>, path: PathBuf, flags: OFlags) -> io::Result<Self> {
        let fs = Arc::clone(fs);
        match open(&*fs, &path, flags | OFlags::DIRECT) {
            Ok(file) => Ok(Self { fs, path, file, direct: true, flags }),
            Err(e) if e.kind() == ErrorKind::InvalidInput => {
                Ok(Self { file: open(&*fs, &path, flags)?, fs, path, direct: false, flags })
            }
            Err(e) => Err(e),
        }
    }

    /// Fills the file with zeros up to `size`. If they need more than `room` bytes, or the disk
    /// fills up, the file keeps its length, and grows with the writes.
    fn extend(&mut self, size: u64, room: u64, has_time: impl FnMut() -> bool) -> io::Result<()> {
        // An incomplete last block can contain the end of a batch.
        let length = padded(self.file.size()?);
        let fits = size.saturating_sub(length) <= room;
        match if fits { self.fill(length, size, has_time) } else { Err(ErrorKind::StorageFull.into()) } {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                tracing::warn!(%error, file = %self.path.display(), "no room to prepare a file for the log");
                self.file.set_len(length)
            }
            filled => filled,
        }
    }

    /// Cuts the file to `size`, if it is longer. No batch of this file may end after that.
    pub(super) fn shorten(&self, size: u64) -> io::Result<()> {
        if self.file.size()? <= size {
            return Ok(());
        }
        self.file.set_len(size)?;
        self.file.sync_all()
    }

    fn fill(&mut self, mut length: u64, size: u64, mut has_time: impl FnMut() -> bool) -> io::Result<()> {
        let mut buffer = Buffer::default();
        let zeros = buffer.fill(&[0; 64 << 10]);
        let mut can_reserve = true;
        while length < size {
            if can_reserve && !has_time() {
                match self.file.allocate(length, size - length) {
                    Err(error) if error.kind() == ErrorKind::Unsupported => can_reserve = false,
                    reserved => return reserved,
                }
            }
            let bytes = zeros.len().min((size - length) as usize);
            self.write_piece(&zeros[..bytes.next_multiple_of(BLOCK)], length)?;
            length += bytes as u64;
        }
        Ok(())
    }

    /// Writes `bytes` at `offset`, and syncs them. Fills the last block with zeros.
    pub(super) fn write(&mut self, bytes: &[u8], mut offset: u64, buffer: &mut Buffer) -> io::Result<()> {
        assert!(offset == padded(offset), "a batch at byte {offset} would share a block with another");
        for piece in bytes.chunks(PIECE) {
            self.write_piece(buffer.fill(piece), offset)?;
            offset += piece.len() as u64;
        }
        Ok(())
    }

    fn write_piece(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self.file.write_all_at(bytes, offset) {
            // Some file systems open the file for direct writes, but then reject them.
            Err(e) if self.direct && e.kind() == ErrorKind::InvalidInput => {
                self.file = open(&*self.fs, &self.path, self.flags)?;
                self.direct = false;
                self.file.write_all_at(bytes, offset)
            }
            written => written,
        }
    }
}

fn open(fs: &dyn FileSystem, path: &Path, flags: OFlags) -> io::Result<Box<dyn File>> {
    fs.open(path, Open::CREATE.with(flags).private())
}

/// A copy of the bytes to write, aligned as direct writes need it.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    bytes: Vec<u8>,
}

impl Buffer {
    /// Copies `content`, and fills its last block with zeros.
    fn fill(&mut self, content: &[u8]) -> &[u8] {
        let length = content.len().next_multiple_of(BLOCK);
        if self.bytes.len() < length + BLOCK {
            self.bytes = vec![0; length + BLOCK];
        }
        let start = self.bytes.as_ptr().addr().wrapping_neg() % BLOCK;
        let aligned = &mut self.bytes[start..start + length];
        aligned[..content.len()].copy_from_slice(content);
        aligned[content.len()..].fill(0);
        aligned
    }
}
