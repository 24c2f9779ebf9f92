//! A log in memory, which loses its unsynced entries in a simulated crash.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::{FILE, MemDisk, Opened, lock};
use crate::log::{Extent, SyncCallback, Wal, payload_size};
use crate::raft_types::{Entry, LogId, Vote};

/// The records of a [`DeltaLog`](crate::log::DeltaLog) in memory. Replaces its files.
///
/// All written records can be read, but only the synced ones remain when the log is opened again.
pub struct MemLog {
    disk: MemDisk,
    synced: Arc<Opened<Records>>,
    written: Records,
    /// Written records that are not synced yet.
    unsynced: Vec<Record>,
}

/// One write.
#[derive(Debug, Clone)]
enum Record {
    Vote(Vote),
    Append(Entry),
    Commit(LogId),
    Truncate(u64),
    Purge(LogId),
}

/// The state of the log after a sequence of records.
#[derive(Debug, Clone, Default)]
pub(super) struct Records {
    extent: Extent,
    entries: BTreeMap<u64, Entry>,
    /// The end of the log in bytes, counted since it was created.
    end: u64,
}

impl Records {
    /// Adds a record, and returns the new end. Rejects the same records as a log in files.
    fn add(&mut self, record: Record) -> io::Result<u64> {
        /// Approximate size of a record without its payload, in bytes.
        const BYTES: u64 = 32;
        self.end += BYTES;
        match record {
            Record::Vote(new) => self.extent.save_vote(new)?,
            Record::Append(entry) => {
                self.extent.append(entry.log_id)?;
                self.end += payload_size(&entry.payload) as u64;
                self.entries.insert(entry.log_id.index, entry);
            }
            Record::Commit(id) => self.extent.committed = Some(id),
            Record::Truncate(index) => {
                self.entries.split_off(&index);
                let last = self.entries.last_key_value().map(|(_, entry)| entry.log_id);
                self.extent.last = last.or(self.extent.purged);
            }
            Record::Purge(upto) => {
                self.entries = self.entries.split_off(&(upto.index + 1));
                self.extent.purge(upto);
            }
        }
        Ok(self.end)
    }
}

impl MemLog {
    /// Opens the log with the records as of the last sync.
    pub(super) fn new(disk: MemDisk, synced: Arc<Opened<Records>>) -> Self {
        let written = synced.lock().clone();
        Self { disk, synced, written, unsynced: Vec::new() }
    }

    /// The end of the log in bytes.
    pub(super) fn end(&self) -> u64 {
        self.written.end
    }

    fn write(&mut self, record: Record) -> io::Result<u64> {
        let end = self.written.add(record.clone())?;
        self.unsynced.push(record);
        Ok(end)
    }
}

impl Wal for MemLog {
    fn extent(&self) -> Extent {
        self.written.extent.clone()
    }

    fn read(&self, from: u64, to: u64, each: &mut dyn FnMut(Entry) -> ControlFlow<()>) -> io::Result<()> {
        let _ = self.written.entries.range(from..to).try_for_each(|(_, entry)| each(entry.clone()));
        Ok(())
    }

    fn append(&mut self, entries: &mut dyn Iterator<Item = Entry>) -> io::Result<u64> {
        for entry in entries {
            self.write(Record::Append(entry))?;
        }
        Ok(self.end())
    }

    fn save_vote(&mut self, vote: Vote) -> io::Result<u64> {
        self.write(Record::Vote(vote))
    }

    fn commit(&mut self, id: LogId) -> io::Result<u64> {
        self.write(Record::Commit(id))
    }

    fn truncate(&mut self, index: u64) -> io::Result<u64> {
        self.write(Record::Truncate(index))
    }

    fn purge(&mut self, upto: LogId) -> io::Result<u64> {
        self.write(Record::Purge(upto))
    }

    fn sync(&mut self, callback: SyncCallback) -> io::Result<()> {
        let records = std::mem::take(&mut self.unsynced);
        let (disk, synced) = (self.disk.clone(), Arc::downgrade(&self.synced));
        tokio::spawn(async move {
            let time = lock(&disk.parts).sync_time;
            tokio::time::sleep(time).await;
            // If the log was closed meanwhile, the records are lost, as after a crash.
            let Some(synced) = synced.upgrade() else { return };
            callback.send(match lock(&disk.parts).failing {
                true => Err(io::Error::other("the disk in memory was set to fail")),
                false => {
                    let mut synced = synced.lock();
                    records.into_iter().try_for_each(|record| synced.add(record).map(drop))
                }
            });
        });
        Ok(())
    }

    fn files(&self) -> Vec<String> {
        vec![FILE.to_owned()]
    }

    fn disk_bytes(&self) -> u64 {
        self.written.entries.values().map(|entry| payload_size(&entry.payload) as u64).sum()
    }
}
