//! Tests of the change to disk format 7, which follows the finalization of cluster version 3.

use quorate_machine::versions::VERSION_3;
use quorate_storage::presence::Presence;

use super::*;

/// The format in the identity, and whether the tables have values in a separate file.
fn format(dir: &Path) -> (u32, bool) {
    let has_values = dir.join("state/values").metadata().is_ok_and(|file| file.len() > 0);
    (Identity::read(dir).unwrap().unwrap().format_version, has_values)
}

/// Finalizes `cluster` in the entry `index`, and flushes.
async fn finalize(disk: &mut NodeDisk, machine: &mut StateMachine, index: u64, cluster: u32) {
    let entries = [support::finalizing(index, cluster)];
    append(&mut disk.log, entries.clone()).await;
    apply(machine, entries).await;
    disk.state.flush().await.unwrap();
}

#[tokio::test]
async fn the_format_changes_only_after_version_3_is_finalized() {
    let (dir, mut disk, mut machine) = server(40).await;
    let mut presence = Presence::new(dir.path(), disk.state.clone()).unwrap();
    finalize(&mut disk, &mut machine, 41, VERSION_3 - 1).await;
    assert_eq!(format(dir.path()), (6, false));
    finalize(&mut disk, &mut machine, 42, VERSION_3).await;
    assert_eq!(format(dir.path()), (7, true));
    assert_eq!(presence.lost(), None);
    std::fs::rename(dir.path().join("state/values"), dir.path().join("moved")).unwrap();
    assert!(presence.lost().is_some_and(|lost| lost.contains("values was deleted")));
    std::fs::rename(dir.path().join("moved"), dir.path().join("state/values")).unwrap();

    let before = hash(&disk);
    drop((disk, machine, presence));
    assert_eq!(hash(&open(dir.path()).unwrap()), before);
    assert_eq!(format(dir.path()), (7, true));
}

#[tokio::test]
async fn an_installed_snapshot_brings_the_format_of_its_cluster_version() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (mut source, mut source_machine) = server_with(dirs[0].path(), 40).await;
    let (disk, mut machine) = server_with(dirs[1].path(), 1).await;
    for (index, cluster, expected) in [(41, VERSION_3 - 1, (6, false)), (42, VERSION_3, (7, true))] {
        finalize(&mut source, &mut source_machine, index, cluster).await;
        let snapshot = SnapshotHandle::Flush(source.state.clone());
        machine.install_snapshot(&SnapshotMeta::default(), snapshot).await.unwrap();
        assert_eq!((format(dirs[1].path()), hash(&disk)), (expected, hash(&source)));
    }
    drop((disk, machine));
    assert_eq!(hash(&open(dirs[1].path()).unwrap()), hash(&source));
}
