//! Tests that need a small disk, and therefore root. `scripts/test.sh long` runs them.

use super::installs::{beside_the_state, copied};
use super::*;
use quorate_harness::disk::Disk;
use quorate_storage::log::{DeltaLog, LogOptions};

#[tokio::test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_disk_that_fills_up_during_an_install_keeps_the_current_tables() {
    let mount = Disk::new(96 << 20);
    let dir = mount.path().join("S1");
    let (disk, mut machine) = server_with(&dir, 20).await;
    let elsewhere = tempfile::tempdir().unwrap();
    let (other, mut larger) = server_with(elsewhere.path(), 20).await;
    let mut rng = support::Rng(7);
    for index in 21..=40 {
        let text: String = (0..1 << 20).map(|_| char::from(b' ' + rng.below(90) as u8)).collect();
        apply(&mut larger, [entry_of(1, index, &[(format!("large-{index}"), Some(text))])]).await;
    }
    let (file, meta) = other.state.snapshot_file().await.unwrap();
    let refused = {
        let fill = std::thread::spawn({
            let dir = dir.clone();
            move || fill_up_when_building(&dir)
        });
        let refused = disk.state.build(copied(&file, elsewhere.path())).await.map(|_| ());
        fill.join().unwrap();
        refused.unwrap_err()
    };
    assert!(!refused.to_string().contains("no room for a snapshot"), "the install did not start: {refused}");
    assert_eq!(beside_the_state(&dir), [] as [String; 0], "leftovers remain");
    assert_eq!(hash(&disk), model_at(20).hash());
    // Without room from the start, the install does not start.
    let refused = disk.state.build(copied(&file, elsewhere.path())).await.map(|_| ()).unwrap_err();
    assert!(refused.to_string().contains("no room for a snapshot"), "{refused}");
    std::fs::remove_file(dir.join("filling")).unwrap();
    let built = disk.state.build(copied(&file, elsewhere.path())).await.unwrap();
    let at = SnapshotMeta { last_log_id: meta.applied, ..SnapshotMeta::default() };
    machine.install_snapshot(&at, SnapshotHandle::Received(built)).await.unwrap();
    assert_eq!(disk.state.last_flush().hash, meta.hash);
    assert_eq!(beside_the_state(&dir), [] as [String; 0], "leftovers remain");
}

/// Fills all but 1 MiB of the disk as soon as tables are being built in `dir`.
fn fill_up_when_building(dir: &Path) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while beside_the_state(dir).is_empty() {
        assert!(Instant::now() < deadline, "no tables are being built");
        std::thread::yield_now();
    }
    let filling = std::fs::File::create(dir.join("filling")).unwrap();
    let bytes = node_disk::free_bytes(dir).unwrap() - (1 << 20);
    // The tables may have grown since the free space was read. The file then takes what is left.
    let filled = rustix::fs::fallocate(filling, rustix::fs::FallocateFlags::empty(), 0, bytes);
    assert!(matches!(filled, Ok(()) | Err(rustix::io::Errno::NOSPC)), "{filled:?}");
}

#[tokio::test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn the_log_continues_without_room_for_a_whole_file() {
    continue_without_zeros(1 << 20).await;
}

/// The zeros would fit, but a compaction of the tables would then find the disk full.
#[tokio::test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn the_next_file_of_the_log_leaves_the_last_space_to_the_tables() {
    continue_without_zeros(3 << 20).await;
}

async fn continue_without_zeros(free: u64) {
    let mount = Disk::new(32 << 20);
    let dir = mount.path().join("S1");
    std::fs::create_dir(&dir).unwrap();
    let options = LogOptions { chunk_bytes: 8 << 20, cache_bytes: 1 << 20 };
    let (mut log, _) = DeltaLog::open(&dir, &options).unwrap();
    // The first file has 1 MiB. The next one would have 2 MiB.
    mount.fill(free);
    let value = Some("v".repeat(100_000));
    let entries: Vec<_> =
        (0..14).map(|index| entry_of(1, index, &[("key".to_owned(), value.clone())])).collect();
    for entry in &entries {
        append(&mut log, [entry.clone()]).await;
    }
    assert_eq!(log.files().len(), 2);
    let second = dir.join("log").join(&log.files()[1]);
    assert!(second.metadata().unwrap().len() < 1 << 20, "the file was filled with zeros");
    drop(log);
    let (log, _) = DeltaLog::open(&dir, &options).unwrap();
    assert_eq!(read_all(&log), entries);
}
