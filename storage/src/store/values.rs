//! The file with the large values of a store. Their rows in sled contain only a [`Pointer`].
//!
//! sled puts up to 1,024 rows into a page, whatever their size. It compresses and writes a page as
//! a whole, blocks its readers meanwhile, and never drops it from memory afterwards. With pointers,
//! pages stay small.
//!
//! Invariants:
//! - A value is synced before the flush that contains its pointer.
//! - Its space is released only after a flush without that pointer is on disk. So a crash leaves
//!   all values of the last flush intact.
//! - The pointers in sled are the only record of the used space. What they do not cover is free.

use std::collections::HashSet;
use std::fs::File;
use std::hash::BuildHasher as _;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::space::Space;
use crate::files;
use crate::fs::Os;

/// The name of the file, in the directory of the store.
pub(super) const FILE: &str = "values";

/// Maximum length of a value that stays in its page. A page then has at most 256 KiB of values.
pub(super) const MAX_SHORT: usize = quorate_machine::bounds::MAX_SHORT_VALUE;
/// Values take multiples of this many bytes, so that one of a similar length fits into their place.
pub(super) const UNIT: u64 = 64;
/// Free ranges of at least this size are returned to the file system.
const MIN_HOLE: u64 = 1 << 20;
/// The file is synced after this many bytes, because one large sync would delay the writes to the log.
const SYNC_BYTES: usize = 2 << 20;
/// The first bytes of a pointer. The value of a row begins with the version of its record instead.
const MAGIC: [u8; 4] = *b"\xffQV\x01";

/// The location and the checksum of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pointer {
    offset: u64,
    length: u32,
    checksum: u32,
}

impl Pointer {
    /// The pointer in a row of sled; `None` if the row contains the value itself.
    pub(super) fn decode(stored: &[u8]) -> Option<Self> {
        let (offset, rest) = stored.strip_prefix(&MAGIC)?.split_first_chunk()?;
        let (length, checksum) = rest.split_first_chunk()?;
        Some(Self {
            offset: u64::from_le_bytes(*offset),
            length: u32::from_le_bytes(*length),
            checksum: u32::from_le_bytes(checksum.try_into().ok()?),
        })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let Self { offset, length, checksum } = self;
        [&MAGIC[..], &offset.to_le_bytes(), &length.to_le_bytes(), &checksum.to_le_bytes()].concat()
    }

    /// The length of the value, in bytes.
    pub(super) fn length(self) -> usize {
        self.length as usize
    }

    /// The CRC-32 of the value.
    pub(super) fn checksum(self) -> u32 {
        self.checksum
    }

    /// Whether `value` has the length and the checksum of this pointer.
    pub(super) fn matches(self, value: &[u8]) -> bool {
        value.len() == self.length() && crc32fast::hash(value) == self.checksum
    }

    /// The bytes that the value takes in the file.
    pub(super) fn size(self) -> u64 {
        u64::from(self.length).next_multiple_of(UNIT)
    }

    pub(super) fn range(self) -> Range<u64> {
        self.offset..self.offset + self.size()
    }
}

/// Whether `value` belongs into the file of values. That includes a short one that looks like a pointer.
pub(super) fn is_large(value: &[u8]) -> bool {
    value.len() > MAX_SHORT || Pointer::decode(value).is_some()
}

/// The open file. Any thread can read it at any time.
pub(super) struct ValueFile {
    path: PathBuf,
    file: File,
}

impl ValueFile {
    /// Opens the file of the store in `dir`; `None` if the store has none.
    pub(super) fn open(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(FILE);
        match File::options().read(true).write(true).open(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            file => Ok(Some(Self { path, file: file? })),
        }
    }

    /// Creates the file of the store in `dir`.
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        files::sync_with_dir(&Os, &file, dir)?;
        Ok(Self { path, file })
    }

    pub(super) fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Reads a value.
    ///
    /// # Errors
    /// `InvalidData` or `UnexpectedEof` if the file is damaged, or the space was released.
    pub(super) fn read(&self, pointer: Pointer) -> io::Result<Vec<u8>> {
        let failed = |kind, cause: &dyn std::fmt::Display| {
            io::Error::new(kind, format!("the file {FILE} at byte {}: {cause}", pointer.offset))
        };
        let mut value = vec![0; pointer.length()];
        self.file.read_exact_at(&mut value, pointer.offset).map_err(|e| failed(e.kind(), &e))?;
        if !pointer.matches(&value) {
            return Err(failed(io::ErrorKind::InvalidData, &"a value fails its checksum"));
        }
        Ok(value)
    }

    /// The path of the file, if somebody deleted or replaced it.
    pub(super) fn missing(&self) -> io::Result<Option<PathBuf>> {
        let is_there = match self.path.metadata() {
            Err(e) if e.kind() == io::ErrorKind::NotFound => false,
            now => now?.ino() == self.file.metadata()?.ino(),
        };
        Ok((!is_there).then(|| self.path.clone()))
    }
}

/// The rows with pointers, as a scan of the store finds them.
#[derive(Default)]
pub(super) struct Survey {
    keys: Keys,
    used: Vec<Range<u64>>,
}

impl Survey {
    pub(super) fn add(&mut self, key: &[u8], pointer: Pointer) {
        self.keys.0.insert(self.keys.hash(key));
        self.used.push(pointer.range());
    }
}

/// Hashes of the keys whose rows have a pointer. They spare all other rows a lookup of the old
/// value. After a collision, the space of one value may stay unused until the next start.
#[derive(Default)]
struct Keys(HashSet<u64, foldhash::fast::RandomState>);

impl Keys {
    fn hash(&self, key: &[u8]) -> u64 {
        self.0.hasher().hash_one(key)
    }
}

/// Writes values, and manages their space. A store has at most one.
pub(super) struct ValueWriter {
    file: File,
    space: Space,
    keys: Keys,
    /// The values that the rows no longer point to, but the last flush may.
    replaced: Vec<Pointer>,
    unsynced: usize,
    /// The bytes of new values since the last call of [`Self::sync`].
    written: u64,
    last_written: u64,
}

impl ValueWriter {
    /// Creates the writer. The `survey` must be of the rows of the last flush.
    pub(super) fn new(values: &ValueFile, Survey { keys, used }: Survey) -> io::Result<Self> {
        let overlap = || io::Error::new(io::ErrorKind::InvalidData, format!("values overlap in {FILE}"));
        let space = Space::around(used).ok_or_else(overlap)?;
        Ok(Self {
            file: values.file.try_clone()?,
            space,
            keys,
            replaced: Vec::new(),
            unsynced: 0,
            written: 0,
            last_written: 0,
        })
    }

    pub(super) fn space(&self) -> &Space {
        &self.space
    }

    /// The bytes of new values that the last sync covered.
    pub(super) fn last_written(&self) -> u64 {
        self.last_written
    }

    /// Whether the row `key` may have a pointer.
    pub(super) fn knows(&self, key: &[u8]) -> bool {
        self.keys.0.contains(&self.keys.hash(key))
    }

    /// Writes a value to free space. It is durable after [`Self::sync`].
    pub(super) fn write(&mut self, value: &[u8]) -> io::Result<Pointer> {
        let length = u32::try_from(value.len()).map_err(|_| io::Error::other("a value is too large"))?;
        let offset = self.space.take(u64::from(length).next_multiple_of(UNIT));
        self.written += u64::from(length);
        self.write_at(value, offset)?;
        Ok(Pointer { offset, length, checksum: crc32fast::hash(value) })
    }

    /// Copies a value to a gap before it, if possible before `goal`, as [`Self::write`] does. `None` if
    /// no such gap is large enough.
    pub(super) fn copy_down(
        &mut self,
        file: &ValueFile,
        from: Pointer,
        goal: u64,
    ) -> io::Result<Option<Pointer>> {
        let Some(offset) = self.space.take_before(from.size(), goal, from.offset) else { return Ok(None) };
        self.write_at(&file.read(from)?, offset)?;
        Ok(Some(Pointer { offset, ..from }))
    }

    fn write_at(&mut self, value: &[u8], offset: u64) -> io::Result<()> {
        self.unsynced += value.len();
        self.file.write_all_at(value, offset)?;
        if self.unsynced >= SYNC_BYTES { self.sync_file() } else { Ok(()) }
    }

    fn sync_file(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.unsynced) > 0 { self.file.sync_data() } else { Ok(()) }
    }

    /// Records that the pointer of the row `key` has changed from `old` to `new`.
    pub(super) fn changed(&mut self, key: &[u8], old: Option<Pointer>, new: Option<Pointer>) {
        self.replaced.extend(old);
        let hash = self.keys.hash(key);
        match new {
            Some(_) => self.keys.0.insert(hash),
            None => self.keys.0.remove(&hash),
        };
    }

    /// Syncs the values. Call it before the rows are synced.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.last_written = std::mem::take(&mut self.written);
        self.sync_file()
    }

    /// Releases the space of the replaced values. Call it after the rows are synced.
    pub(super) fn release(&mut self) -> io::Result<()> {
        let replaced = std::mem::take(&mut self.replaced);
        replaced.iter().for_each(|pointer| self.space.release(pointer.range()));
        let free = replaced.iter().filter_map(|pointer| self.space.free_around(pointer.offset));
        let holes: HashSet<Range<u64>> = free.filter(|free| free.end - free.start >= MIN_HOLE).collect();
        for hole in holes {
            // Not all file systems have holes. Later values use the space in any case.
            let _ = crate::fs::File::punch_hole(&self.file, hole.start, hole.end - hole.start);
        }
        if self.file.metadata()?.len() > self.space.end() {
            self.file.set_len(self.space.end())?;
        }
        Ok(())
    }
}
