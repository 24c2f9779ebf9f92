//! Tests of the disk's model, and of the real log under its faults.

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use openraft::storage::{IOFlushed, RaftLogStorage as _};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, timeout};

use super::*;
use crate::files;
use crate::fs::Open;
use crate::log::{DeltaLog, LogMark, LogOptions};
use crate::raft_types::{Deltas, Entry, Payload, log_id};

fn path(text: &str) -> &Path {
    Path::new(text)
}

/// All that `look` sees after `act` and a power cut, with many seeds.
fn outcomes<T: Ord>(act: fn(&dyn FileSystem), look: fn(&dyn FileSystem) -> T) -> Vec<T> {
    let outcome = |seed| {
        let disk = SimDisk::new(seed);
        act(&*disk.boot().fs);
        disk.power_cut();
        look(&*disk.boot().fs)
    };
    Vec::from_iter((0..200).map(outcome).collect::<BTreeSet<_>>())
}

#[test]
fn a_power_cut_keeps_any_of_the_unsynced_sectors() {
    let overwrite = |fs: &dyn FileSystem| {
        files::write_atomically(fs, path("/file"), &[1; 1024]).unwrap();
        fs.open(path("/file"), Open::WRITE).unwrap().write_all(&[2; 1024]).unwrap();
    };
    let sectors = |fs: &dyn FileSystem| {
        let mut bytes = fs.read(path("/file")).unwrap();
        bytes.dedup();
        bytes
    };
    assert_eq!(outcomes(overwrite, sectors), [&[1][..], &[1, 2], &[2], &[2, 1]]);
}

#[test]
fn a_rename_is_atomic_but_needs_both_syncs() {
    let replace = |fs: &dyn FileSystem| {
        files::write_atomically(fs, path("/file"), b"old").unwrap();
        fs.open(path("/new"), Open::REPLACE).unwrap().write_all(b"new").unwrap();
        fs.rename(path("/new"), path("/file")).unwrap();
    };
    let read = |fs: &dyn FileSystem| fs.read(path("/file")).unwrap();
    assert_eq!(outcomes(replace, read), [&b""[..], b"\0\0\0", b"new", b"old"]);
}

#[test]
fn the_sync_of_a_file_does_not_make_its_name_durable() {
    let create = |fs: &dyn FileSystem| fs.open(path("/file"), Open::CREATE).unwrap().sync_all().unwrap();
    assert_eq!(outcomes(create, |fs| fs.exists(path("/file")).unwrap()), [false, true]);
}

#[test]
fn a_kill_keeps_the_page_cache_and_frees_the_locks() {
    let disk = SimDisk::new(1);
    let mut old = disk.boot().fs.open(path("/file"), Open::CREATE).unwrap();
    old.write_all(b"cached").unwrap();
    old.try_lock().unwrap();
    let lock = || disk.fs().open(path("/file"), Open::READ)?.try_lock();
    assert_eq!(lock().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    disk.kill();
    assert!(lock().is_ok() && old.write_all(b"late").is_err() && !disk.has_failed());
    assert_eq!(disk.boot().fs.read(path("/file")).unwrap(), b"cached");
}

#[test]
fn a_full_disk_rejects_only_growth() {
    let disk = SimDisk::new(1);
    let file = disk.boot().fs.open(path("/file"), Open::CREATE).unwrap();
    disk.set_free(Some(4096));
    file.write_all_at(&[1; 4096], 0).unwrap();
    file.write_all_at(&[2; 4096], 0).unwrap();
    assert_eq!(file.write_all_at(&[3], 4096).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert!(disk.has_failed());
}

fn open_log(disk: &SimDisk) -> io::Result<DeltaLog> {
    let options = LogOptions { chunk_bytes: 32 << 10, cache_bytes: 1 << 10 };
    Ok(disk.boot().open_log(path("/"), &options, &LogMark::default())?.0)
}

fn entry(index: u64) -> Entry {
    let content = vec![index as u8; index as usize * 997 % 9_000];
    Entry { log_id: log_id(1, index), payload: Payload::Normal(Deltas(content.into())) }
}

/// Appends an entry and purges an old one. Returns the index of the entry once it is durable.
async fn append(log: &mut DeltaLog) -> io::Result<u64> {
    let index = log.mark().last.map_or(0, |id| id.index + 1);
    log.append([entry(index)], IOFlushed::noop()).await?;
    if let Some(old) = index.checked_sub(6) {
        log.purge(log_id(1, old)).await?;
    }
    log.sync().await.map(|_| index)
}

#[tokio::test(start_paused = true)]
async fn syncs_take_their_time_and_wait_while_the_disk_hangs() {
    let disk = SimDisk::new(1);
    let time = Duration::from_secs(3);
    let mut log = open_log(&disk).unwrap();
    let begun = Instant::now();
    disk.set_sync_time(Part::Log, time);
    append(&mut log).await.unwrap();
    assert_eq!(begun.elapsed(), time);
    disk.set_hung(Part::Log, true);
    assert!(timeout(time * 100, append(&mut log)).await.is_err());
    disk.heal();
    assert_eq!(append(&mut log).await.unwrap(), 2);
}

#[tokio::test]
async fn the_log_keeps_what_it_acknowledged_through_faults_at_any_operation() {
    for seed in 0..40 {
        let disk = SimDisk::new(seed);
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut acknowledged = None;
        for _ in 0..30 {
            let faults =
                [Fault::Kill, Fault::PowerCut, Fault::TornWrite, Fault::WriteError, Fault::ReadError];
            disk.inject(rng.random_range(0..60), faults[rng.random_range(0..faults.len())]);
            disk.set_free(rng.random_ratio(1, 8).then(|| rng.random_range(0..50_000)));
            let run = async {
                let mut log = open_log(&disk)?;
                let found = log.read(0, u64::MAX)?;
                assert!(log.mark().last.map(|id| id.index) >= acknowledged, "seed {seed}");
                assert!(found.iter().all(|found| *found == entry(found.log_id.index)), "seed {seed}");
                for _ in 0..20 {
                    acknowledged = Some(append(&mut log).await?);
                }
                io::Result::Ok(())
            };
            if let Err(error) = run.await {
                assert!(disk.has_crashed() || disk.has_failed(), "seed {seed}: {error}");
                assert_ne!(error.kind(), io::ErrorKind::InvalidData, "seed {seed}: {error}");
            }
            if rng.random_bool(0.3) {
                disk.power_cut();
            }
        }
        assert!(acknowledged > Some(20), "seed {seed}");
    }
}

#[tokio::test]
async fn damage_to_the_log_is_detected_or_harmless() {
    let mut starts = BTreeSet::new();
    for seed in 0..200 {
        let disk = SimDisk::new(seed);
        let mut log = open_log(&disk).unwrap();
        for _ in 0..=seed % 20 {
            append(&mut log).await.unwrap();
        }
        let before = log.read(0, u64::MAX).unwrap();
        let damage = disk.damage(path("/"));
        // The second start sees what the first one has written.
        for _ in 0..2 {
            let opened = open_log(&disk);
            starts.insert(opened.is_ok());
            match opened {
                Ok(log) => assert_eq!(log.read(0, u64::MAX).unwrap(), before, "seed {seed}: {damage:?}"),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{damage:?}: {error}"),
            }
        }
    }
    assert_eq!(starts.len(), 2);
}

#[tokio::test]
#[should_panic(expected = "recovery never writes over an intact record")]
async fn a_write_over_an_intact_batch_is_noticed() {
    let disk = SimDisk::new(1);
    drop(open_log(&disk));
    let file = disk.boot().fs.open(path("/log/00000000000000000001.wal"), Open::WRITE).unwrap();
    let _ = file.write_all_at(&[0; 4096], 0);
}

#[tokio::test]
async fn a_restored_copy_is_durable_and_lacks_the_later_entries() {
    let disk = SimDisk::new(1);
    let mut log = open_log(&disk).unwrap();
    append(&mut log).await.unwrap();
    let copy = disk.copy();
    let before = log.read(0, u64::MAX).unwrap();
    append(&mut log).await.unwrap();
    disk.restore(copy);
    disk.power_cut();
    assert_eq!(open_log(&disk).unwrap().read(0, u64::MAX).unwrap(), before);
}
