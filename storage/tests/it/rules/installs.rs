//! Tests of snapshot files, installs, and crashes during an install.

use quorate_storage::presence::Presence;

use super::*;

/// Makes the same calls as a starting openraft, and compares the state with the model.
async fn starts_with(dir: &Path, applied: u64) {
    let disk = open(dir).unwrap();
    let mut machine = StateMachine::new(disk.state.clone());
    let mut log = disk.log.clone();
    let state = StorageHelper::new(&mut log, &mut machine).with_id(1).get_initial_state().await.unwrap();
    assert_eq!(state.snapshot_meta.last_log_id, Some(log_id(1, applied)));
    assert_eq!(hash(&disk), model_at(applied).hash());
    drop(machine);
    let _machine = replay(&disk).await;
    let last = disk.log.range().map_or(applied, |(_, last)| last);
    assert_eq!(hash(&disk), model_at(last).hash());
}

/// Leftovers of snapshots in a server's directory.
pub(crate) fn beside_the_state(dir: &Path) -> Vec<String> {
    let current = std::fs::read_link(dir.join("state")).unwrap();
    let names = |dir: &Path| -> Vec<String> {
        let entries = std::fs::read_dir(dir).into_iter().flatten();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    let mut found = names(dir);
    found.retain(|name| name.starts_with("state") && name.contains('-') && Path::new(name) != current);
    found.extend(names(&dir.join("snapshots")));
    found
}

#[tokio::test]
async fn an_install_syncs_the_log_first_including_truncations() {
    let (dir, mut disk, mut machine) = server(20).await;
    append(&mut disk.log, (21..=40).map(|index| entry(1, index))).await;
    let before = log_mark(dir.path());
    disk.log.truncate_after(Some(log_id(1, 20))).await.unwrap();
    let mark = disk.log.mark();
    assert!(log_mark(dir.path()) == before, "the log was synced too early");
    install(&disk, &mut machine, 30).await.unwrap();
    assert!(log_mark(dir.path()) != before, "the install did not sync the log");
    assert!(disk.state.last_flush().mark.end >= mark.end);
}

#[tokio::test]
async fn a_crash_between_an_install_and_the_purge_is_harmless() {
    // The snapshot is ahead of the log, within it, and at its end.
    for (log_end, snapshot) in [(20, 35), (20, 12), (20, 20)] {
        let (dir, mut disk, mut machine) = server(10).await;
        append(&mut disk.log, (11..=log_end).map(|index| entry(1, index))).await;
        machine.build_snapshot().await.unwrap();
        install(&disk, &mut machine, snapshot).await.unwrap();
        assert_eq!(hash(&disk), model_at(snapshot).hash());
        drop((disk, machine));
        starts_with(dir.path(), snapshot).await;
    }
}

#[tokio::test]
async fn leftovers_of_an_interrupted_install_are_removed() {
    let (dir, disk, mut machine) = server(20).await;
    machine.build_snapshot().await.unwrap();
    drop((disk, machine));
    let leftovers = ["state.new-7", "state-9"].map(|name| dir.path().join(name));
    for leftover in &leftovers {
        std::fs::create_dir_all(leftover.join("slabs")).unwrap();
        std::fs::write(leftover.join("slabs/64"), b"half").unwrap();
    }
    std::os::unix::fs::symlink("state-9", dir.path().join("state.tmp")).unwrap();
    std::fs::create_dir_all(dir.path().join("snapshots")).unwrap();
    for name in ["incoming-3.tmp", "00000000000000000020-00000000000000000040.tmp", "kept.snapshot"] {
        std::fs::write(dir.path().join("snapshots").join(name), b"half").unwrap();
    }
    starts_with(dir.path(), 20).await;
    assert_eq!(beside_the_state(dir.path()), ["kept.snapshot"]);
    std::fs::remove_file(dir.path().join("snapshots/kept.snapshot")).unwrap();
    // The next install succeeds.
    let disk = open(dir.path()).unwrap();
    let mut machine = replay(&disk).await;
    install(&disk, &mut machine, 30).await.unwrap();
    drop((disk, machine));
    starts_with(dir.path(), 30).await;
}

#[tokio::test]
async fn a_damaged_snapshot_is_refused_and_does_not_change_the_state() {
    let (dir, disk, mut machine) = server(20).await;
    let good = dir.path().join("good");
    snapshot_of(40, &good).await;
    let bytes = std::fs::read(&good).unwrap();
    for at in [0, 9, bytes.len() / 2, bytes.len() - 1] {
        let file = disk.state.incoming_file(2).unwrap();
        let mut bad = bytes.clone();
        bad[at] ^= 0x10;
        std::fs::write(&file, &bad).unwrap();
        let refused = disk.state.build(file.clone()).await.map(|_| ()).unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::InvalidData);
        assert_eq!(beside_the_state(dir.path()), [] as [String; 0], "leftovers remain");
        assert_eq!(hash(&disk), model_at(20).hash());
    }
    install(&disk, &mut machine, 40).await.unwrap();
    assert_eq!(hash(&disk), model_at(40).hash());
    drop((disk, machine));
    starts_with(dir.path(), 40).await;
}

/// Replaces the current state with another replica's, as of a later entry, without openraft's
/// knowledge.
#[tokio::test]
async fn a_replaced_state_skips_the_entries_that_it_covers() {
    let (dir, mut disk, mut machine) = server(20).await;
    append(&mut disk.log, (21..=40).map(|index| entry(1, index))).await;
    let built = async |last| {
        let file = disk.state.incoming_file(1).unwrap();
        snapshot_of(last, &file).await;
        disk.state.build(file).await.unwrap()
    };
    assert_eq!(disk.state.skip().await, Some(log_id(1, 20)));
    apply(&mut machine, (21..=25).map(|index| entry(1, index))).await;
    let refused = disk.state.replace(built(12).await).await.unwrap_err();
    assert!(matches!(refused, NotReplaced::Now(_)), "an older state was accepted: {refused}");
    assert_eq!(hash(&disk), model_at(20).hash(), "an entry was applied although apply was stopped");
    disk.state.resume().await.unwrap();
    assert_eq!(hash(&disk), model_at(25).hash(), "the skipped entries were not applied to the old state");

    disk.state.skip().await;
    apply(&mut machine, (26..=33).map(|index| entry(1, index))).await;
    disk.state.replace(built(30).await).await.unwrap();
    assert_eq!(hash(&disk), model_at(30).hash());
    disk.state.resume().await.unwrap();
    assert_eq!(hash(&disk), model_at(33).hash());
    // A state that is ahead of the entries that openraft has passed to apply.
    disk.state.skip().await;
    disk.state.replace(built(38).await).await.unwrap();
    disk.state.resume().await.unwrap();
    apply(&mut machine, (34..=40).map(|index| entry(1, index))).await;
    assert_eq!(hash(&disk), model_at(40).hash());
    assert_eq!(beside_the_state(dir.path()), [] as [String; 0], "leftovers remain");
    // After a crash, the last flush is the replaced state, and the log continues after it.
    drop((disk, machine));
    starts_with(dir.path(), 38).await;
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_written_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::open(&dir.path().join("base")).unwrap();
    let file = dir.path().join("file.snapshot");
    let meta = FlushMeta { hash: 1, ..FlushMeta::default() };
    assert!(snapshot::write(&file, &store, &meta).is_err());
    // The rename fails, because a directory has this name.
    std::fs::create_dir_all(file.join("in the way")).unwrap();
    assert!(snapshot::write(&file, &store, &FlushMeta::default()).is_err());
    assert!(!dir.path().join("file.tmp").exists());
}

#[tokio::test]
async fn snapshots_need_enough_free_space() {
    let (dir, disk, mut machine) = server(20).await;
    disk.state.flush().await.unwrap();
    let size = snapshot::size(&*disk.state.store().unwrap()).unwrap();
    let free = node_disk::free_bytes(dir.path()).unwrap();
    assert!(size > 0 && free > 4 * GIB, "this test needs more free space: {free}");
    disk.state.keep_free(free + GIB);
    let refused = disk.state.snapshot_file().await.unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull);
    assert!(refused.to_string().contains("Free some space"), "{refused}");
    let refused = install(&disk, &mut machine, 40).await.unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull);
    assert_eq!(beside_the_state(dir.path()), [] as [String; 0], "leftovers remain");
    assert_eq!(hash(&disk), model_at(20).hash());
    // The snapshot must leave the reserve free.
    disk.state.keep_free(free - GIB);
    assert!(disk.state.check_room(2 * GIB).is_err());
    disk.state.check_room(0).unwrap();
    let (file, _) = disk.state.snapshot_file().await.unwrap();
    let written = file.metadata().unwrap().len();
    assert!((size..size + 1000).contains(&written), "{written} bytes for {size}");
    install(&disk, &mut machine, 40).await.unwrap();
    assert_eq!(hash(&disk), model_at(40).hash());
}

pub(crate) fn copied(file: &Path, to: &Path) -> PathBuf {
    let copy = to.join("copy");
    std::fs::copy(file, &copy).unwrap();
    copy
}

#[tokio::test]
async fn a_snapshot_file_contains_the_last_flush_and_is_reused() {
    let (_dir, disk, _machine) = server(20).await;
    let (file, meta) = disk.state.snapshot_file().await.unwrap();
    assert_eq!(snapshot::read_meta(&file).unwrap(), meta);
    assert_eq!((meta.applied, meta.hash), (Some(log_id(1, 20)), model_at(20).hash()));
    let written = file.metadata().unwrap().modified().unwrap();
    assert_eq!(disk.state.snapshot_file().await.unwrap(), (file.clone(), meta));
    assert_eq!(file.metadata().unwrap().modified().unwrap(), written);
}

#[tokio::test]
async fn a_joining_server_with_an_empty_log_can_install_a_snapshot() {
    let dir = TempDir::new().unwrap();
    node_disk::create(dir.path(), &identity(4), None).await.unwrap();
    let disk = open(dir.path()).unwrap();
    assert_eq!((disk.log.range(), disk.log.purged(), disk.identity.node_id), (None, None, 4));
    let mut machine = StateMachine::new(disk.state.clone());
    install(&disk, &mut machine, 30).await.unwrap();
    drop((disk, machine));
    // A crash before the purge: the log has never had an entry.
    starts_with(dir.path(), 30).await;
}

/// Checks the files after each blocking step of an install. The install cannot continue meanwhile,
/// as if that step took arbitrarily long.
#[test]
fn a_slow_install_is_no_loss_of_files() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.max_blocking_threads(1).enable_all().build().unwrap().block_on(async {
        let (dir, disk, machine) = server(1).await;
        let mut presence = Presence::new(dir.path(), disk.state.clone()).unwrap();
        let (mut last, mut saw_the_switch) = (1, false);
        // An install can pass the switch before this task gets its turn.
        while !saw_the_switch {
            last += 1;
            let file = disk.state.incoming_file(last).unwrap();
            snapshot_of(last, &file).await;
            let snapshot = SnapshotHandle::Received(disk.state.build(file).await.unwrap());
            let mut machine = machine.clone();
            let install =
                tokio::spawn(
                    async move { machine.install_snapshot(&SnapshotMeta::default(), snapshot).await },
                );
            while !install.is_finished() {
                tokio::task::yield_now().await;
                let (done, earlier_steps) = std::sync::mpsc::channel();
                tokio::task::spawn_blocking(move || done.send(()));
                earlier_steps.recv().unwrap();
                let linked = dir.path().join(std::fs::read_link(dir.path().join("state")).unwrap());
                saw_the_switch |= disk.state.store().unwrap().dir() != linked;
                assert_eq!(presence.lost(), None);
            }
            install.await.unwrap().unwrap();
        }
        std::fs::remove_file(dir.path().join("state")).unwrap();
        assert!(presence.lost().is_some_and(|lost| lost.contains("state was deleted")));
    });
}
