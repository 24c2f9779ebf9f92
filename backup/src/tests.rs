//! Tests of backups in a directory.

mod epochs;
mod lineage;
mod mock;
mod s3;

use std::fs;

use quorate_api::backup::Manifest;

use crate::format::{self, BLOCK_BYTES, Block, Contents};
use crate::{
    Ancestry, Archive, BackupError, Credentials, Depth, Entries, FORMAT, LineageError, Location,
    ManifestCache, Part, Position, Takeover, Upload,
};

const CLUSTER: &str = "0123456789abcdef0123456789abcdef";

fn destination() -> (tempfile::TempDir, Location) {
    let dir = tempfile::tempdir().unwrap();
    let location = Location::open(&format!("{}/a b", dir.path().display()), &Credentials::default());
    (dir, location.unwrap())
}

fn begin(to: &Location, run: u64) -> Upload {
    let cluster_id = CLUSTER.to_owned();
    let time_ms = run;
    Upload::new(to, Manifest { format: FORMAT, cluster_id, time_ms, run: Some(run), ..Manifest::default() })
}

async fn write(to: &Location, run: u64, mut snapshot: &[u8]) -> String {
    let mut upload = begin(to, run);
    while upload.copy_block(&mut snapshot).await.unwrap() {}
    upload.finish().await.unwrap().location
}

async fn fetch(from: &Location) -> Result<Vec<u8>, BackupError> {
    let mut snapshot = Vec::new();
    from.newest().await?.fetch(&mut snapshot).await?;
    Ok(snapshot)
}

fn is_damage(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Damaged { .. } | BackupError::Lineage { cause: LineageError::Unreadable(_), .. }
    )
}

#[tokio::test]
async fn every_damaged_byte_is_found() {
    let (_dir, to) = destination();
    write(&to, 1, b"an older backup must not hide the damage").await;
    for file in fs::read_dir(write(&to, 2, b"rows rows rows").await).unwrap() {
        let path = file.unwrap().path();
        let intact = fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [&flipped[..], &intact[..at]] {
                fs::write(&path, damaged).unwrap();
                assert!(is_damage(&fetch(&to).await.unwrap_err()), "{path:?}, byte {at}");
            }
        }
        fs::write(&path, intact).unwrap();
    }
    assert_eq!(fetch(&to).await.unwrap(), b"rows rows rows");
}

#[tokio::test]
async fn an_incomplete_backup_is_skipped_and_no_backup_is_overwritten() {
    let (_dir, to) = destination();
    let snapshot = b"seven b".repeat(BLOCK_BYTES / 6);
    write(&to, 1, &snapshot).await;
    begin(&to, 2).copy_block(&b"interrupted"[..]).await.unwrap();
    let mut second_writer = begin(&to, 1);
    second_writer.copy_block(&b"other"[..]).await.unwrap_err();
    second_writer.abandon().await;
    assert!(fetch(&to).await.unwrap() == snapshot);

    let entries = to.list().await.unwrap();
    assert_eq!((entries[1].run_of(CLUSTER), entries[1].run_of(&"f".repeat(32))), (Some(2), None));
    entries[0].delete().await.unwrap();
    assert!(matches!(fetch(&to).await, Err(BackupError::Lineage { cause: LineageError::NoBackup(_), .. })));
}

#[tokio::test]
async fn the_newest_backup_has_the_highest_revision_whatever_the_clocks_say() {
    let (_dir, to) = destination();
    let mut locations = Vec::new();
    for (run, time_ms) in [(1, 9_000), (2, 1_000), (3, 2_000)] {
        let cluster_id = CLUSTER.to_owned();
        let revision = 10 * run;
        let manifest = Manifest { cluster_id, revision, time_ms, run: Some(run), ..Manifest::default() };
        locations.push(Upload::new(&to, manifest).finish().await.unwrap().location);
    }
    assert_eq!(to.newest().await.unwrap().manifest().revision, 30);
    let listing = to.listing(Depth::All).await.unwrap();
    let listed = &listing.line(CLUSTER).unwrap().backups;
    assert_eq!(Vec::from_iter(listed.iter().map(|stored| stored.manifest().revision)), [10, 20, 30]);

    let damage = |location: &str| fs::write(format!("{location}/manifest.json"), "").unwrap();
    damage(&locations[1]);
    assert_eq!(to.newest().await.unwrap().manifest().revision, 30);
    damage(&locations[2]);
    assert!(to.newest().await.is_err_and(|error| is_damage(&error)));
}

#[tokio::test]
async fn a_huge_or_endless_file_is_refused_unread() {
    for name in ["000000.zst", "manifest.json"] {
        let (_dir, to) = destination();
        let path = format!("{}/{name}", write(&to, 1, b"rows").await);
        fs::File::create(&path).unwrap().set_len(8 << 30).unwrap();
        assert!(fetch(&to).await.unwrap_err().to_string().contains("too large"));
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/dev/zero", &path).unwrap();
        assert!(fetch(&to).await.unwrap_err().to_string().contains("not a regular file"));
    }
}

#[tokio::test]
async fn a_missing_directory_is_not_an_empty_one() {
    let (_dir, to) = destination();
    assert!(matches!(to.list().await, Err(BackupError::Missing(_))));
    to.probe(1).await.unwrap();
    assert!(to.list().await.unwrap().is_empty());
    assert_eq!(fs::read_dir(to.dir().unwrap()).unwrap().count(), 0);
}

#[test]
fn a_location_is_absolute_and_has_no_credentials() {
    let mistyped =
        ["s3:/a/b", "s3:a", "file:a", "s3://host:9000/a", "s3://a{b/c", "s3://a/b\nc", &"/a".repeat(3_000)];
    let others = [
        "",
        "relative",
        "file://host/a",
        "http://a/b",
        "s3://key:secret@bucket",
        "s3://a/b?key=1",
        "s3:///a",
    ];
    for text in mistyped.into_iter().chain(others) {
        assert!(matches!(Location::open(text, &Credentials::default()), Err(BackupError::Invalid)), "{text}");
    }
}

/// Other builds must be able to restore the backup.
#[test]
fn the_manifest_never_changes() {
    let manifest = Manifest {
        format: 1,
        cluster_id: CLUSTER.to_owned(),
        revision: 2,
        state_hash: "f".repeat(32),
        services: [("counter".to_owned(), 3)].into(),
        time_ms: 4,
        run: Some(5),
    };
    assert_eq!(format::name(&manifest), "19700101T000000.004Z-0123456789ab-5");
    let contents =
        Contents { manifest, cluster_name: None, ancestry: None, blocks: vec![Block::of(b"rows")] };
    assert_eq!(format::encode(&contents).unwrap(), include_str!("testdata/manifest.json"));
}

async fn has_two_histories(location: &Location) -> bool {
    matches!(location.newest().await, Err(BackupError::Lineage { cause: LineageError::Diverged { .. }, .. }))
}

#[tokio::test]
async fn parts_may_overlap_only_with_equal_entries() {
    for (second, differs) in [("abcd", false), ("aXYZ", true), ("abcZ", true)] {
        let (_dir, to) = destination();
        write(&to, 1, b"rows").await;
        // Each letter is an entry with one revision.
        for (first, letters) in [(1, "ab"), (1, second), (3, "cdef")] {
            let last = first + letters.len() as u64 - 1;
            let entries =
                Entries { hashes: Vec::new(), entries: letters.bytes().map(|it| vec![it].into()).collect() };
            Archive::new(&to, CLUSTER)
                .write(Part { first, last, time_ms: last, bytes: 0 }, &entries)
                .await
                .unwrap();
        }
        assert_eq!(has_two_histories(&to).await, differs, "{second}");
    }
}

#[tokio::test]
async fn an_earlier_run_with_a_later_revision_is_that_of_a_copy() {
    let (_dir, to) = destination();
    for (run, revision) in [(13, 32), (5, 75)] {
        let manifest =
            Manifest { cluster_id: CLUSTER.to_owned(), revision, run: Some(run), ..Manifest::default() };
        Upload::new(&to, manifest).finish().await.unwrap();
    }
    assert!(has_two_histories(&to).await);
}

#[tokio::test]
async fn a_listing_with_a_cache_rereads_only_the_newest_manifest_and_sees_deletions() {
    let (_dir, to) = destination();
    let deleted = write(&to, 1, b"rows").await;
    let kept = [write(&to, 2, b"rows").await, write(&to, 3, b"rows").await];
    let cache = ManifestCache::of(&to.listing(Depth::Recent).await.unwrap());
    fs::remove_dir_all(deleted).unwrap();
    for backup in kept {
        fs::write(format!("{backup}/manifest.json"), "").unwrap();
    }
    write(&to, 4, b"rows").await;

    let line = to.listing_with(Depth::Recent, &cache).await.unwrap().remove(CLUSTER).unwrap();
    assert_eq!(Vec::from_iter(line.backups.iter().filter_map(|backup| backup.manifest().run)), [2, 4]);
    assert_eq!(line.unreadable.len(), 1);
}

#[tokio::test]
async fn a_second_restore_succeeds_a_cluster_that_has_no_backup_yet() {
    let (_dir, to) = destination();
    let at = |id: &str| Position { cluster_id: id.to_owned(), revision: 0 };
    let count = async |id: &str| to.listing(crate::Depth::All).await.unwrap().successors_of(id).len();
    let second = "f".repeat(32);
    for (id, time_ms) in [(CLUSTER, 1), (second.as_str(), 2)] {
        let takeover = Takeover {
            successor: at(id),
            ancestry: Ancestry::default(),
            replaces: at(&"a".repeat(32)),
            at: None,
            keeps_tokens: true,
            time_ms: Some(time_ms),
        };
        to.record(&takeover).await.unwrap();
    }
    assert_eq!(count(CLUSTER).await, 1);
    assert_eq!(count(second.as_str()).await, 0);
    write(&to, 1, b"a sign of life").await;
    assert_eq!(count(CLUSTER).await, 0);
}
