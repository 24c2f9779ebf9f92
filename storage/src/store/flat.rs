//! Implements [`Store`] for a simulated disk, which sled cannot use.
//!
//! The rows are in memory. Each sync replaces one file that has all of them, after a CRC-32.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Bound, RangeBounds as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_service::codec;
use serde::{Deserialize, Serialize};

use super::{Change, FlushMeta, LazyRow, Store};
use crate::files;
use crate::fs::FileSystem;

const FILE: &str = "rows";

/// A handle to the rows. Clones share them.
#[derive(Clone)]
pub(crate) struct FlatStore {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    contents: Arc<Mutex<Contents>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Contents {
    meta: Option<FlushMeta>,
    /// Changes nothing here, but the directory's format version follows it.
    separates_values: bool,
    rows: BTreeMap<Bytes, Bytes>,
    #[serde(skip)]
    failure: Option<(io::ErrorKind, String)>,
}

impl FlatStore {
    /// Opens or creates the store in `dir`. `InvalidData` if it is damaged.
    pub(crate) fn open(fs: Arc<dyn FileSystem>, dir: &Path) -> io::Result<Self> {
        fs.create_dir_all(dir)?;
        // A killed process may have left a flush that is not durable yet.
        files::sync_dir(&*fs, dir)?;
        let contents = match fs.read(&dir.join(FILE)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Contents::default(),
            bytes => decode(&bytes?)
                .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the rows fail their checksum"))?,
        };
        Ok(Self { fs, dir: dir.to_owned(), contents: Arc::new(Mutex::new(contents)) })
    }

    /// Whether `dir` contains a store.
    pub(crate) fn exists(fs: &dyn FileSystem, dir: &Path) -> io::Result<bool> {
        fs.exists(&dir.join(FILE))
    }
}

fn decode(file: &[u8]) -> Option<Contents> {
    let (checksum, record) = file.split_first_chunk()?;
    (crc32fast::hash(record).to_le_bytes() == *checksum).then(|| codec::decode(record).ok())?
}

impl Store for FlatStore {
    fn handle(&self) -> Box<dyn Store> {
        Box::new(self.clone())
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    fn meta(&self) -> io::Result<Option<FlushMeta>> {
        Ok(self.contents.lock().meta.clone())
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.contents.lock().rows.get(key).map(|value| value.to_vec()))
    }

    fn scan(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Box<dyn Iterator<Item = io::Result<LazyRow>>> {
        let store = self.clone();
        let mut from = from.map(Bytes::copy_from_slice);
        let within = (Bound::Unbounded, to.map(Bytes::copy_from_slice));
        // Looks up each row separately, because most scans end after a few rows.
        Box::new(std::iter::from_fn(move || {
            let contents = store.contents.lock();
            let mut rest = contents.rows.range::<Bytes, _>((from.as_ref(), Bound::Unbounded));
            let (key, value) = rest.next().filter(|(key, _)| within.contains(*key))?;
            from = Bound::Excluded(key.clone());
            Some(Ok((key.to_vec(), Some(value.to_vec()))))
        }))
    }

    fn flush(&self, changes: &mut dyn Iterator<Item = Change<'_>>, meta: &FlushMeta) -> io::Result<()> {
        let mut contents = self.contents.lock();
        for (key, value) in changes {
            match value {
                Some(value) => contents.rows.insert(key.into(), Bytes::copy_from_slice(value)),
                None => contents.rows.remove(&key[..]),
            };
        }
        contents.meta = Some(meta.clone());
        drop(contents);
        self.sync()
    }

    fn fill(&self, rows: &[(&[u8], &[u8])]) -> io::Result<()> {
        let copy = Bytes::copy_from_slice;
        self.contents.lock().rows.extend(rows.iter().map(|(key, value)| (copy(key), copy(value))));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.check_writable()?;
        let record = codec::encode(&*self.contents.lock());
        let file = [&crc32fast::hash(&record).to_le_bytes()[..], &record].concat();
        files::write_atomically(&*self.fs, &self.dir.join(FILE), &file)
            .inspect_err(|e| self.contents.lock().failure = Some((e.kind(), e.to_string())))
    }

    fn check_writable(&self) -> io::Result<()> {
        self.contents.lock().failure.clone().map_or(Ok(()), |(kind, text)| Err(io::Error::new(kind, text)))
    }

    fn separates_values(&self) -> bool {
        self.contents.lock().separates_values
    }

    fn separate_values(&self) -> io::Result<()> {
        self.contents.lock().separates_values = true;
        Ok(())
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn missing(&self) -> io::Result<Option<PathBuf>> {
        Ok((!Self::exists(&*self.fs, &self.dir)?).then(|| self.dir.join(FILE)))
    }

    fn abandon(self: Box<Self>) {}
}
