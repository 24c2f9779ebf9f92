//! Tables in memory. A simulated crash reverts them to the last flush or sync.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{FILE, Opened};
use crate::store::{Change, FlushMeta, Row, Store};

/// Rows in memory. Opening them again restores the rows as of the last flush or sync.
#[derive(Debug, Clone)]
pub struct MemStore {
    dir: PathBuf,
    rows: Arc<Opened<Rows>>,
}

#[derive(Debug, Default)]
pub(super) struct Rows {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    meta: Option<FlushMeta>,
    /// The previous values of rows that were written by `fill` and are not synced yet.
    before: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl MemStore {
    /// Opens the rows. Reverts writes that were not synced.
    pub(super) fn new(dir: &Path, rows: Arc<Opened<Rows>>) -> Self {
        let mut contents = rows.lock();
        for (key, value) in std::mem::take(&mut contents.before) {
            match value {
                Some(value) => contents.rows.insert(key, value),
                None => contents.rows.remove(&key),
            };
        }
        drop(contents);
        Self { dir: dir.to_owned(), rows }
    }
}

impl Store for MemStore {
    fn handle(&self) -> Box<dyn Store> {
        Box::new(self.clone())
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    fn meta(&self) -> io::Result<Option<FlushMeta>> {
        Ok(self.rows.lock().meta.clone())
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.rows.lock().rows.get(key).cloned())
    }

    fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Box<dyn Iterator<Item = io::Result<Row>>> {
        let (rows, mut from, to) = (Arc::clone(&self.rows), from.map(<[u8]>::to_vec), to.map(<[u8]>::to_vec));
        // Looks up each row separately, because most scans end after a few rows.
        Box::new(std::iter::from_fn(move || {
            let contents = rows.lock();
            let mut rest =
                contents.rows.range::<[u8], _>((from.as_ref().map(|key| &key[..]), Bound::Unbounded));
            let (key, value) = rest.next().filter(|(key, _)| match &to {
                Bound::Included(last) => *key <= last,
                Bound::Excluded(end) => *key < end,
                Bound::Unbounded => true,
            })?;
            from = Bound::Excluded(key.clone());
            Some(Ok((key.clone(), value.clone())))
        }))
    }

    fn flush(&self, changes: &mut dyn Iterator<Item = Change<'_>>, meta: &FlushMeta) -> io::Result<()> {
        let mut contents = self.rows.lock();
        for (key, value) in changes {
            match value {
                Some(value) => contents.rows.insert(key, value.to_vec()),
                None => contents.rows.remove(&key),
            };
        }
        contents.meta = Some(meta.clone());
        contents.before.clear();
        Ok(())
    }

    fn fill(&self, rows: &[(&[u8], &[u8])]) -> io::Result<()> {
        let mut contents = self.rows.lock();
        for (key, value) in rows {
            let before = contents.rows.insert(key.to_vec(), value.to_vec());
            contents.before.entry(key.to_vec()).or_insert(before);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.rows.lock().before.clear();
        Ok(())
    }

    /// Rows in memory share no pages.
    fn separates_values(&self) -> bool {
        true
    }

    fn separate_values(&self) -> io::Result<()> {
        Ok(())
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        Ok(vec![self.dir.join(FILE)])
    }

    fn missing(&self) -> io::Result<Option<PathBuf>> {
        Ok(None)
    }

    fn close(self: Box<Self>) {}

    fn abandon(self: Box<Self>) {
        *self.rows.lock() = Rows::default();
    }
}
