//! A snapshot: the tables at a flush as one checksummed file.
//!
//! The file consists of a magic number and frames `length u32, CRC-32 u32, content`. The first
//! frame contains the [`FlushMeta`], and may name the cluster. The last frame is empty, and marks the end. The
//! frames in between contain rows `key length u32, key, value length u32, value`. Numbers are little-endian.
//!
//! Writing and reading use bounded memory. After all rows are read, their hash must match the one
//! in the [`FlushMeta`]. So a snapshot without some of its rows is rejected, even if all frames are
//! intact.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod view;

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write};
use std::ops::Bound;
use std::path::Path;

use quorate_machine::delta::SYSTEM_SERVICE;
use quorate_machine::versions::{VERSION_3, Versions};
use quorate_service::codec;
use quorate_service::tables::{Table, row_hash};

pub use self::view::FlushedRows;
pub(crate) use self::view::OldRows;
use crate::data_size::DataSize;
use crate::files;
use crate::fs::{FileSystem, Open, Os};
use crate::identity::valid_cluster_id;
use crate::rows::Inventory;
use crate::store::{FlushMeta, Row, Store};

const MAGIC: &[u8; 8] = b"QRSNAP\x00\x01";
/// The tag of the header's extension with the id of the cluster.
const CLUSTER_ID: u32 = 1;
/// Approximate size of a frame of rows, in bytes.
const FRAME_BYTES: usize = 256 << 10;
/// Approximate number of bytes between two syncs of a new file.
const SYNC_BYTES: usize = 4 << 20;
/// A received file becomes tables in steps of about this many bytes.
pub(crate) const STEP_BYTES: u64 = 4 << 20;
/// Maximum size of a frame, in bytes. The largest row fits into it.
const MAX_FRAME_BYTES: usize = 80 << 20;
/// The table of the service `system` whose only row has the finalized versions.
const VERSIONS: Table<(), Versions> = Table::new("versions");

/// Writes the rows of `store`, whose last flush is `meta`, to `path`. The file appears atomically,
/// and is synced.
///
/// The caller must ensure that no flush runs meanwhile.
///
/// # Errors
/// I/O errors; `InvalidData` if the hash of the rows differs from the one in `meta`. No file
/// remains.
pub fn write(path: &Path, store: &dyn Store, meta: &FlushMeta) -> io::Result<()> {
    write_on(&Os, path, store.range(Bound::Unbounded, Bound::Unbounded), meta, None)
}

/// [`write()`] for any `rows`, on the file system `fs`.
pub(crate) fn write_on(
    fs: &dyn FileSystem,
    path: &Path,
    rows: impl Iterator<Item = io::Result<Row>>,
    meta: &FlushMeta,
    cluster_id: Option<&str>,
) -> io::Result<()> {
    let temp = path.with_extension("tmp");
    let written = fs.open(&temp, Open::REPLACE).and_then(|file| {
        let mut out = SyncedInSteps { file, unsynced: 0 };
        write_frames(&mut out, rows, meta, cluster_id)?;
        out.file.sync_all()?;
        fs.rename(&temp, path)
    });
    if written.is_err() {
        // Free the disk space. An error here is less useful than the first one.
        let _ = fs.remove_file(&temp);
    }
    written?;
    files::sync_parent(fs, path)
}

/// The approximate size of the file that [`write()`] would create, in bytes. Reads all rows,
/// because the size of the store itself differs: it is compressed, and contains deleted rows.
///
/// # Errors
/// If a row cannot be read.
pub fn size(store: &dyn Store) -> io::Result<u64> {
    store.range(Bound::Unbounded, Bound::Unbounded).try_fold(0, |sum, row| {
        let (key, value) = row?;
        Ok(sum + (key.len() + value.len() + 2 * size_of::<u32>()) as u64)
    })
}

/// One sync of a whole large file would delay the writes to the log.
struct SyncedInSteps {
    file: Box<dyn crate::fs::File>,
    unsynced: usize,
}

impl Write for SyncedInSteps {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= SYNC_BYTES {
            self.file.sync_all()?;
            self.unsynced = 0;
        }
        let written = self.file.write(bytes)?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Writes the contents of a snapshot file to `out`.
///
/// # Errors
/// As [`write()`].
pub fn write_to(
    out: impl Write,
    rows: impl Iterator<Item = io::Result<Row>>,
    meta: &FlushMeta,
) -> io::Result<()> {
    write_frames(out, rows, meta, None)
}

fn write_frames(
    out: impl Write,
    rows: impl Iterator<Item = io::Result<Row>>,
    meta: &FlushMeta,
    cluster_id: Option<&str>,
) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(1 << 20, out);
    out.write_all(MAGIC)?;
    let mut header = codec::encode(meta);
    cluster_id.iter().for_each(|id| codec::extend(&mut header, CLUSTER_ID, id));
    write_frame(&mut out, &header)?;
    let mut frame = Vec::with_capacity(FRAME_BYTES * 2);
    let mut hash = 0u128;
    for row in rows {
        let (key, value) = row?;
        hash = hash.wrapping_add(row_hash(&key, &value));
        push_bytes(&mut frame, &key);
        push_bytes(&mut frame, &value);
        if frame.len() >= FRAME_BYTES {
            write_frame(&mut out, &frame)?;
            frame.clear();
        }
    }
    if hash != meta.hash {
        return Err(damaged("the hash of the tables differs from the hash of their last flush"));
    }
    if !frame.is_empty() {
        write_frame(&mut out, &frame)?;
    }
    write_frame(&mut out, &[])?;
    out.flush()
}

/// Reads the position of a snapshot.
///
/// # Errors
/// `InvalidData` if the file is not a snapshot, or its beginning is damaged.
pub fn read_meta(path: &Path) -> io::Result<FlushMeta> {
    Reader::new(File::open(path)?).map(|reader| reader.meta)
}

/// Reads the id of the cluster whose server has written a snapshot. Before cluster version 6, it has none.
///
/// # Errors
/// As [`read_meta`].
pub fn read_cluster_id(path: &Path) -> io::Result<Option<String>> {
    Reader::new(File::open(path)?).map(|reader| reader.cluster_id.filter(|id| valid_cluster_id(id)))
}

/// Like [`read_meta`], for the first bytes of a snapshot.
///
/// # Errors
/// As [`read_meta`].
pub fn parse_meta(beginning: &[u8]) -> io::Result<FlushMeta> {
    Reader::new(beginning).map(|reader| reader.meta)
}

/// Checks a whole snapshot, and returns its position.
///
/// # Errors
/// `InvalidData` if the snapshot is damaged or incomplete.
pub fn verify(path: &Path) -> io::Result<FlushMeta> {
    read_rows(File::open(path)?, |_| Ok(()))
}

/// Checks a whole snapshot, and returns the open file.
///
/// # Errors
/// As [`verify`].
pub fn open_verified(path: &Path) -> io::Result<File> {
    let mut file = File::open(path)?;
    read_rows(file.try_clone()?, |_| Ok(()))?;
    file.rewind()?;
    Ok(file)
}

/// Fills the empty `store` with the rows of the snapshot, without syncing them. Returns the
/// snapshot's position.
///
/// # Errors
/// `InvalidData` if the snapshot is damaged or incomplete. The caller must then discard the store.
pub fn load(path: &Path, store: &dyn Store) -> io::Result<FlushMeta> {
    Verified::new(&Os, path)?.load(store, |_| Ok(()))
}

/// The free disk space for the tables of a file of `length` bytes that is freed as it is read. Large values take
/// the space that it gives back. The `paged` bytes can take more, because of their slots.
pub(crate) fn room_with_holes(length: u64, paged: u64) -> u64 {
    length.min(paged + STEP_BYTES)
}

/// A snapshot file that is intact.
pub(crate) struct Verified<'a> {
    fs: &'a dyn FileSystem,
    path: &'a Path,
    pub(crate) meta: FlushMeta,
    size: DataSize,
    /// Its cluster has finalized version 3, so its tables keep large values apart.
    pub(crate) separates_values: bool,
}

impl<'a> Verified<'a> {
    /// Checks the file, as [`verify`] does.
    pub(crate) fn new(fs: &'a dyn FileSystem, path: &'a Path) -> io::Result<Self> {
        let wanted = VERSIONS.prefix(SYSTEM_SERVICE);
        let mut separates_values = false;
        let mut size = DataSize::default();
        let meta = read_rows(fs.open(path, Open::READ)?, |rows| {
            size = rows.iter().map(|(key, value)| DataSize::of(key, Some(value))).fold(size, DataSize::plus);
            if let Some((_, row)) = rows.iter().find(|(key, _)| *key == wanted) {
                separates_values = codec::decode(row).is_ok_and(|own: Versions| own.cluster >= VERSION_3);
            }
            Ok(())
        })?;
        Ok(Self { fs, path, meta, size, separates_values })
    }

    /// The free disk space that [`Self::move_to`] needs, in bytes.
    pub(crate) fn room_to_move(&self) -> io::Result<u64> {
        let file = self.fs.open(self.path, Open::WRITE)?;
        let length = file.size()?;
        let reuses_space = self.separates_values && file.punch_hole(length, 1).is_ok();
        Ok(if reuses_space { room_with_holes(length, self.size.paged) } else { length })
    }

    /// Fills the empty `store`, and destroys the file meanwhile to free its space. The last rows are not synced.
    /// Adds each row to `inventory`.
    pub(crate) fn move_to(&self, store: &dyn Store, inventory: &mut Inventory) -> io::Result<FlushMeta> {
        let file = self.fs.open(self.path, Open::WRITE)?;
        let mut freed = 0;
        let mut step = 0;
        self.load(store, |rows| {
            for (key, value) in rows {
                inventory.add(key, value);
                step += DataSize::of(key, Some(value)).snapshot_bytes();
            }
            if step < STEP_BYTES {
                return Ok(());
            }
            // If this is not supported, `room_to_move` has allowed for it.
            let _ = file.punch_hole(freed, step);
            freed += std::mem::take(&mut step);
            // A sync holds a second copy of all its pages in memory. But a page with large values can span many
            // steps, and each sync would write another copy of it.
            if self.separates_values { store.sync() } else { Ok(()) }
        })
    }

    /// Fills the empty `store`, as [`load`] does. Passes each group of rows to `loaded`.
    pub(crate) fn load(
        &self,
        store: &dyn Store,
        mut loaded: impl FnMut(&[(&[u8], &[u8])]) -> io::Result<()>,
    ) -> io::Result<FlushMeta> {
        if self.separates_values {
            store.separate_values()?;
        }
        read_rows(self.fs.open(self.path, Open::READ)?, |rows| {
            store.fill(&rows)?;
            loaded(&rows)
        })
    }
}

/// Passes the keys and values of a snapshot file to `each`, in order and in groups. Returns its position.
///
/// # Errors
/// As [`verify`], possibly after some rows; those of `each`.
pub fn read_rows(
    file: impl Read,
    mut each: impl FnMut(Vec<(&[u8], &[u8])>) -> io::Result<()>,
) -> io::Result<FlushMeta> {
    let mut reader = Reader::new(file)?;
    let mut hash = 0u128;
    while let Some(frame) = reader.next_frame()? {
        let mut rows = Vec::new();
        let mut rest = &frame[..];
        while !rest.is_empty() {
            let key = take_bytes(&mut rest)?;
            let value = take_bytes(&mut rest)?;
            hash = hash.wrapping_add(row_hash(key, value));
            rows.push((key, value));
        }
        each(rows)?;
    }
    if hash != reader.meta.hash {
        return Err(damaged("the hash of the rows differs from the hash in the snapshot"));
    }
    Ok(reader.meta)
}

struct Reader<R> {
    file: BufReader<R>,
    meta: FlushMeta,
    cluster_id: Option<String>,
}

impl<R: Read> Reader<R> {
    fn new(file: R) -> io::Result<Self> {
        let mut file = BufReader::with_capacity(1 << 20, file);
        let mut magic = [0; 8];
        file.read_exact(&mut magic).map_err(short)?;
        if &magic != MAGIC {
            return Err(damaged("the file is not a snapshot of this version"));
        }
        let frame = read_frame(&mut file)?.ok_or_else(|| damaged("the snapshot has no header"))?;
        let (meta, cluster_id) = codec::decode_extended(&frame, CLUSTER_ID)
            .map_err(|e| damaged(&format!("the header is damaged: {e}")))?;
        Ok(Self { file, meta, cluster_id })
    }

    /// The next frame of rows; `None` at the end mark, which must be the end of the file.
    fn next_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        if let Some(frame) = read_frame(&mut self.file)? {
            return Ok(Some(frame));
        }
        match self.file.read(&mut [0; 1])? {
            0 => Ok(None),
            _ => Err(damaged("the file continues after the end of the snapshot")),
        }
    }
}

fn write_frame(out: &mut impl Write, content: &[u8]) -> io::Result<()> {
    let length = u32::try_from(content.len()).map_err(|_| damaged("a frame is too large"))?;
    let length = length.to_le_bytes();
    let mut crc = crc32fast::Hasher::new();
    crc.update(&length);
    crc.update(content);
    out.write_all(&length)?;
    out.write_all(&crc.finalize().to_le_bytes())?;
    out.write_all(content)
}

fn read_frame(file: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut header = [0; 8];
    file.read_exact(&mut header).map_err(short)?;
    let [l0, l1, l2, l3, c0, c1, c2, c3] = header;
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(damaged("the length of a frame is invalid"));
    }
    let mut content = Vec::new();
    // Grows with the data, so that a damaged length does not allocate memory.
    let read = file.take(length as u64).read_to_end(&mut content)?;
    if read != length {
        return Err(damaged("the snapshot is incomplete: it ends within a frame"));
    }
    let mut crc = crc32fast::Hasher::new();
    crc.update(&header[..4]);
    crc.update(&content);
    if crc.finalize() != u32::from_le_bytes([c0, c1, c2, c3]) {
        return Err(damaged("a frame fails its checksum"));
    }
    Ok((length > 0).then_some(content))
}

fn push_bytes(frame: &mut Vec<u8>, bytes: &[u8]) {
    frame.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    frame.extend_from_slice(bytes);
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> io::Result<&'a [u8]> {
    let malformed = || damaged("a row is malformed");
    let (length, tail) = rest.split_at_checked(4).ok_or_else(malformed)?;
    let length = u32::from_le_bytes(length.try_into().map_err(|_| malformed())?) as usize;
    let (bytes, tail) = tail.split_at_checked(length).ok_or_else(malformed)?;
    *rest = tail;
    Ok(bytes)
}

fn short(e: io::Error) -> io::Error {
    match e.kind() {
        io::ErrorKind::UnexpectedEof => damaged("the snapshot is incomplete"),
        _ => e,
    }
}

fn damaged(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::SimDisk;

    #[test]
    fn a_large_file_reaches_the_disk_in_steps() {
        let disk = SimDisk::new(1);
        let path = Path::new("/file");
        let step = vec![7; SYNC_BYTES];
        let fs = disk.boot().fs;
        let mut out = SyncedInSteps { file: fs.open(path, Open::REPLACE).unwrap(), unsynced: 0 };
        files::sync_parent(&*fs, path).unwrap();
        (0..3).for_each(|_| out.write_all(&step).unwrap());
        disk.power_cut();
        assert!(disk.boot().fs.read(path).unwrap().starts_with(&step.repeat(2)));
    }

    #[test]
    fn the_bytes_of_the_cluster_id_never_change() {
        let id = "0f".repeat(16);
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(MAGIC).unwrap();
        let header = [&codec::encode(&FlushMeta::default())[..], b"+\x01\x21\x20", id.as_bytes()].concat();
        write_frame(&mut file, &header).unwrap();
        assert_eq!(read_cluster_id(file.path()).unwrap(), Some(id));
    }

    #[test]
    fn the_header_may_have_an_extension_of_a_later_build() {
        let meta = FlushMeta { revision: 7, ..FlushMeta::default() };
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(MAGIC).unwrap();
        write_frame(&mut file, &[&codec::encode(&meta)[..], b"+\x09\x03new"].concat()).unwrap();
        write_frame(&mut file, &[]).unwrap();
        assert_eq!(verify(file.path()).unwrap(), meta);
        assert_eq!(read_cluster_id(file.path()).unwrap(), None);
    }
}
