//! Tests of the delta log: group commit, syncs, purges, truncations, marks and torn tails. Tests
//! that do not change files also run on a simulated disk (`both.rs`).

mod both;
mod conversion;
mod damage;

use std::fs::OpenOptions;
use std::future::Future;
use std::path::PathBuf;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use openraft::type_config::TypeConfigExt as _;
use openraft::vote::RaftLeaderId;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::*;
use crate::raft_types::{Deltas, Payload, log_id};

type Synced = oneshot::Receiver<Result<(), io::Error>>;

const SMALL: LogOptions = LogOptions { chunk_bytes: 4 << 10, cache_bytes: 1 << 10 };

fn options() -> LogOptions {
    LogOptions { chunk_bytes: 32 << 10, cache_bytes: 1 << 20 }
}

fn open(dir: &TempDir) -> DeltaLog {
    let (log, torn) = open_after(dir, &LogMark::default()).unwrap();
    assert_eq!(torn, []);
    log
}

fn open_after(dir: &TempDir, mark: &LogMark) -> io::Result<(DeltaLog, Vec<TornTail>)> {
    DeltaLog::open_after(dir.path(), &options(), mark)
}

fn entry_of(term: u64, index: u64, bytes: usize) -> Entry {
    let content = vec![(index % 251) as u8; bytes];
    Entry { log_id: log_id(term, index), payload: Payload::Normal(Deltas(Bytes::from(content))) }
}

fn entries(term: u64, indexes: std::ops::Range<u64>) -> Vec<Entry> {
    indexes.map(|index| entry_of(term, index, 40)).collect()
}

fn vote(term: u64) -> Vote {
    Vote { leader_id: RaftLeaderId::new(term, 1), committed: true }
}

/// Appends without waiting. The receiver gets the result of the callback.
async fn start(log: &mut DeltaLog, entries: Vec<Entry>) -> Synced {
    let (done, synced) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(done)).await.unwrap();
    synced
}

async fn append(log: &mut DeltaLog, entries: Vec<Entry>) {
    start(log, entries).await.await.unwrap().unwrap();
}

async fn append_singly(log: &mut DeltaLog, count: u64, bytes: usize) {
    for index in 0..count {
        append(log, vec![entry_of(1, index, bytes)]).await;
    }
}

/// A new log with one batch of `count` entries.
async fn log_with(count: u64) -> (TempDir, DeltaLog) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    append(&mut log, entries(1, 0..count)).await;
    (dir, log)
}

async fn uncached_log(count: u64) -> (TempDir, DeltaLog, Vec<Entry>) {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = DeltaLog::open(dir.path(), &SMALL).unwrap();
    let all: Vec<Entry> = (0..count).map(|index| entry_of(1, index, 200)).collect();
    for some in all.chunks(10) {
        append(&mut log, some.to_vec()).await;
    }
    (dir, log, all)
}

fn ids(log: &DeltaLog) -> Vec<(u64, u64)> {
    let Some((first, last)) = log.range() else {
        return Vec::new();
    };
    let entries = log.read_bounded(first, last + 1, usize::MAX).unwrap();
    entries.iter().map(|entry| (crate::raft_types::term_of(&entry.log_id), entry.log_id.index)).collect()
}

fn expected(term: u64, indexes: std::ops::Range<u64>) -> Vec<(u64, u64)> {
    indexes.map(|index| (term, index)).collect()
}

/// The log's files, oldest first.
fn files(dir: &TempDir) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> =
        entries.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).collect();
    files.sort();
    files
}

#[tokio::test]
async fn sync_covers_all_earlier_writes_even_without_callbacks() {
    let (dir, mut log) = log_with(10).await;
    log.truncate_after(Some(log_id(1, 4))).await.unwrap();
    log.save_committed(Some(log_id(1, 3))).await.unwrap();
    let written = log.inner.lock().written;
    let mark = log.sync().await.unwrap();
    assert!(*log.inner.progress.durable.borrow().as_ref().unwrap() > written);
    assert_eq!(mark.last, Some(log_id(1, 4)));
    drop(log);
    assert_eq!(open(&dir).mark(), mark, "the mark is not at the end of the files");
}

/// The length of a file without the unused space at its end.
fn used(file: &std::path::Path) -> u64 {
    let bytes = std::fs::read(file).unwrap();
    bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last as u64 + 1)
}

/// Copies the log's files as a kill would leave them, without the mark.
fn copy_of(dir: &TempDir) -> TempDir {
    // The log adds and removes files in the background, but a kill leaves those of one moment.
    loop {
        let copy = tempfile::tempdir().unwrap();
        let log = copy.path().join("log");
        std::fs::create_dir(&log).unwrap();
        let before = files(dir);
        let copied = before
            .iter()
            .try_for_each(|file| std::fs::copy(file, log.join(file.file_name().unwrap())).map(drop));
        if files(dir) == before {
            copied.unwrap();
            return copy;
        }
    }
}

#[tokio::test]
async fn entries_evicted_from_the_cache_are_read_from_disk() {
    let (dir, log, all) = uncached_log(200).await;
    assert_eq!(log.read(0, 200).unwrap(), all);
    OpenOptions::new().write(true).open(&files(&dir)[0]).unwrap().set_len(0).unwrap();
    assert!(log.read(0, 200).is_err(), "everything came from the cache");
}

#[tokio::test]
async fn a_read_that_waits_for_the_disk_blocks_nothing_and_survives_a_purge() {
    let (dir, mut log, all) = uncached_log(50).await;
    // Opening a named pipe waits until it has a writer.
    let pipe = dir.path().join("pipe");
    let file = files(&dir).remove(0);
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
    std::fs::remove_file(&file).unwrap();
    std::fs::hard_link(&pipe, &file).unwrap();
    let mut reader = log.clone();
    let mut reading = Box::pin(reader.limited_get_log_entries(0, 50));
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut reading).await.is_err());
    log.purge(log_id(1, 29)).await.unwrap();
    let _writer = OpenOptions::new().read(true).write(true).open(&pipe).unwrap();
    assert_eq!(reading.await.unwrap(), all[30..]);
}

#[tokio::test]
async fn a_sync_that_is_dropped_ends_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(&dir);
    assert!(log.inner.progress.try_start());
    let (done, synced) = TypeConfig::oneshot();
    drop(SyncCallback::new(&log.inner, 1, LogMark::default(), vec![IOFlushed::signal(done)]));
    assert!(synced.await.unwrap().is_err());
    assert!(log.inner.progress.failure().is_some(), "callers of `sync` would wait forever");
}

#[tokio::test]
async fn entries_that_replace_a_higher_term_can_be_read() {
    // With different amounts of data in the newest file.
    for replaced in 60..100 {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, _) = DeltaLog::open(dir.path(), &SMALL).unwrap();
        append(&mut log, (0..10).map(|index| entry_of(1, index, 100)).collect()).await;
        append(&mut log, (10..replaced).map(|index| entry_of(2, index, 100)).collect()).await;
        log.truncate_after(Some(log_id(1, 9))).await.unwrap();
        let replacing: Vec<Entry> = (10..30).map(|index| entry_of(1, index, 500)).collect();
        append(&mut log, replacing.clone()).await;
        assert_eq!(log.read(10, 30).map_err(|e| e.to_string()), Ok(replacing.clone()), "{replaced}");
        drop(log);
        let (log, _) = DeltaLog::open(dir.path(), &SMALL).unwrap();
        assert_eq!(log.read(10, 30).map_err(|e| e.to_string()), Ok(replacing), "{replaced}, opened again");
    }
}

#[tokio::test]
async fn the_next_file_has_its_space_although_large_batches_give_it_no_zeros() {
    use std::os::unix::fs::MetadataExt as _;

    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = DeltaLog::open(dir.path(), &LogOptions::default()).unwrap();
    // They end in the third file, of 4 MiB, after its first quarter.
    append_singly(&mut log, 10, 500 << 10).await;
    drop(log);
    let next = files(&dir)[3].metadata().unwrap();
    assert_eq!(next.len(), 8 << 20);
    assert!(next.blocks() * 512 >= next.len(), "only {} blocks are reserved", next.blocks());
}

#[tokio::test]
async fn a_burst_that_overtakes_the_zeros_loses_no_entry() {
    let dir = tempfile::tempdir().unwrap();
    let open = |dir: &TempDir| DeltaLog::open(dir.path(), &LogOptions::default()).unwrap().0;
    let mut log = open(&dir);
    // The small entries begin the zeros of the next file, and the large one needs that file at once.
    append_singly(&mut log, 5, 60 << 10).await;
    for (index, bytes) in (5..).zip([900 << 10, 900 << 10, 40, 40]) {
        append(&mut log, vec![entry_of(1, index, bytes)]).await;
    }
    drop(log);
    let mut log = open(&dir);
    append(&mut log, entries(1, 9..10)).await;
    assert_eq!(ids(&log), expected(1, 0..10));
}

#[tokio::test]
async fn a_lower_limit_gives_space_back_and_loses_no_entry() {
    const MIB: u64 = 1 << 20;
    // The current file has 8 MiB, of which less, or more, than the new limit is used.
    for count in [29, 44] {
        let dir = tempfile::tempdir().unwrap();
        let open = || DeltaLog::open(dir.path(), &LogOptions::default()).unwrap().0;
        let mut log = open();
        append_singly(&mut log, count, 250 << 10).await;
        log.limit_files(MIB);
        log.sync().await.unwrap();
        drop(log);
        let mut log = open();
        assert_eq!(ids(&log), expected(1, 0..count));
        log.limit_files(MIB);
        append(&mut log, entries(1, count..count + 5)).await;
        let upto = log.purge_point(MIB).unwrap();
        log.purge(log_id(1, upto)).await.unwrap();
        log.sync().await.unwrap();
        assert_eq!(log.purge_point(MIB), None);
        drop(log);
        let files = std::fs::read_dir(dir.path().join(DIR)).unwrap();
        let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert!(bytes <= 2 * MIB && upto < count, "{bytes} bytes after a purge up to {upto}");
        assert_eq!(ids(&open()), expected(1, upto + 1..count + 5));
    }
}
