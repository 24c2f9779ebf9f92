//! Starts and repairs after damage to the log.

use quorate_storage::node_disk::LogRepair;
use quorate_storage::offline::Inspection;
use quorate_storage::raft_types::{Entry, Vote};

use super::*;
use crate::support::Rng;

/// The tables of [`killed_server`] contain the entries up to this one.
const FLUSHED: u64 = 20;

/// The entries after the flush. Those of term 2 have replaced the entries 25 to 29 of term 1.
fn unflushed() -> Vec<Entry> {
    (FLUSHED + 1..=32).map(|index| marked(if index < 25 { 1 } else { 2 }, index)).collect()
}

fn marker(term: u64, index: u64) -> String {
    format!("<entry {term}-{index}>")
}

/// An entry that [`flip`] can find.
fn marked(term: u64, index: u64) -> Entry {
    entry_of(term, index, &[(format!("key-{index}"), Some(marker(term, index)))])
}

fn vote() -> Vote {
    Vote::new_committed(2, 2)
}

/// The directory of one of two voters. Its batches have `size` entries.
async fn killed_server(size: usize) -> TempDir {
    let (live, killed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut disk, mut machine) = server_with(live.path(), 0).await;
    let nodes = std::collections::BTreeMap::from([(1, info(1)), (2, info(2))]);
    let voters = openraft::Membership::new(vec![[1, 2].into()], nodes).unwrap();
    let mut first = vec![Entry { log_id: log_id(1, 1), payload: openraft::EntryPayload::Membership(voters) }];
    first.extend((2..30).map(|index| marked(1, index)));
    for batch in first.chunks(size) {
        append(&mut disk.log, batch.to_vec()).await;
    }
    apply(&mut machine, first[..FLUSHED as usize].to_vec()).await;
    machine.build_snapshot().await.unwrap();
    disk.log.save_vote(&vote()).await.unwrap();
    disk.log.truncate_after(Some(log_id(1, 24))).await.unwrap();
    for batch in unflushed()[4..].chunks(size) {
        append(&mut disk.log, batch.to_vec()).await;
    }
    copy(live.path(), killed.path());
    killed
}

fn copy_of(dir: &TempDir) -> TempDir {
    let other = tempfile::tempdir().unwrap();
    copy(dir.path(), other.path());
    other
}

/// The log's files that are in use, oldest first, with their contents.
fn log_files(dir: &TempDir) -> Vec<(PathBuf, Vec<u8>)> {
    let files = std::fs::read_dir(dir.path().join("log")).unwrap().map(|file| file.unwrap().path());
    let mut files = Vec::from_iter(files.map(|file| (file.clone(), std::fs::read(file).unwrap())));
    files.retain(|(_, bytes)| used(bytes) > 0);
    files.sort();
    files
}

/// Flips a bit in the content of an entry.
fn flip(dir: &TempDir, term: u64, index: u64) {
    let marker = marker(term, index);
    for (file, mut bytes) in log_files(dir) {
        if let Some(at) = bytes.windows(marker.len()).position(|window| window == marker.as_bytes()) {
            bytes[at] ^= 1;
            return std::fs::write(file, bytes).unwrap();
        }
    }
    panic!("{marker} is not in the log");
}

/// Checks that the server starts, twice, with its vote and all entries that the tables lack.
fn check_whole(dir: &TempDir) {
    for _ in 0..2 {
        let disk = open(dir.path()).unwrap();
        let mut entries = read_all(&disk.log);
        entries.retain(|entry| entry.log_id.index > FLUSHED);
        assert_eq!((entries, disk.log.mark().vote), (unflushed(), Some(vote())));
    }
}

fn mend(dir: &TempDir, other: &TempDir) -> Result<Option<LogRepair>, DiskError> {
    node_disk::mend_log(dir.path(), registry(), &[other.path().to_owned()])
}

#[tokio::test]
async fn damage_to_a_flushed_entry_does_not_prevent_a_start() {
    for size in [1, 7, 100] {
        let truth = killed_server(size).await;
        for index in [2, FLUSHED] {
            let dir = copy_of(&truth);
            flip(&dir, 1, index);
            check_whole(&dir);
        }
    }
}

/// The archive, or a lagging peer, may still need them.
#[tokio::test]
async fn a_repair_keeps_the_flushed_entries_after_the_damage() {
    let dir = killed_server(1).await;
    flip(&dir, 1, 5);
    let log = open(dir.path()).unwrap().log;
    assert_eq!(log.purged(), Some(log_id(1, 6)));
    assert_eq!(read_all(&log)[..14], Vec::from_iter((7..=FLUSHED).map(|index| marked(1, index))));
}

#[tokio::test]
async fn a_truncated_entry_does_not_stand_in_for_a_damaged_one() {
    let (dir, other) = (killed_server(1).await, killed_server(7).await);
    flip(&dir, 2, 25);
    let before = log_files(&dir);
    assert!(refusal(open(dir.path())).fence().is_some());
    assert_eq!(log_files(&dir), before);

    flip(&other, 1, 22);
    assert_eq!(mend(&dir, &other).unwrap(), Some(LogRepair::FromCopies));
    assert_eq!(mend(&other, &dir).unwrap(), Some(LogRepair::FromCopies));
    check_whole(&dir);
    check_whole(&other);
}

#[tokio::test]
async fn the_log_of_another_cluster_mends_nothing() {
    let dir = killed_server(1).await;
    let other = copy_of(&dir);
    std::fs::remove_file(other.path().join("identity.json")).unwrap();
    Identity { cluster_id: "f".repeat(32), ..identity(1) }.write(other.path()).unwrap();
    flip(&dir, 1, 22);
    assert!(mend(&dir, &other).is_err());
}

/// After a power cut, the mark may not show how much is missing.
#[tokio::test]
async fn a_server_with_peers_does_not_rely_on_its_mark_alone() {
    let dir = killed_server(1).await;
    let mut disk = open(dir.path()).unwrap();
    replay(&disk).await.build_snapshot().await.unwrap();
    let old_mark = log_mark(dir.path());
    append(&mut disk.log, [marked(2, 33)]).await;
    drop(disk);
    std::fs::write(dir.path().join("log-mark"), old_mark).unwrap();
    let other = copy_of(&dir);
    let (file, bytes) = log_files(&dir).pop().unwrap();
    std::fs::write(file, &bytes[..used(&bytes) / 2]).unwrap();
    assert!(matches!(refusal(open(dir.path())), DiskError::TailLost { .. }));
    assert!(matches!(mend(&dir, &other), Err(DiskError::TailLost { .. })));
}

/// The bits are in the checksum, the length and the record.
#[tokio::test]
async fn a_flipped_bit_in_the_last_header_does_not_prevent_a_start() {
    let truth = killed_server(3).await;
    for byte in [0, 4, 5, 20] {
        let dir = copy_of(&truth);
        let (file, mut bytes) = log_files(&dir).pop().unwrap();
        let last_header = (used(&bytes) - 1) / 4096 * 4096;
        bytes[last_header + byte] ^= 4;
        std::fs::write(file, bytes).unwrap();
        check_whole(&dir);
    }
}

#[tokio::test]
async fn without_a_copy_only_the_intact_beginning_is_offered() {
    let dir = killed_server(7).await;
    flip(&dir, 1, 3);
    flip(&dir, 2, 30);
    assert!(mend(&dir, &copy_of(&dir)).is_err());
    assert!(Inspection::of(dir.path(), registry()).await.is_err());
    let found = Inspection::of_remains(dir.path(), registry(), &[]).await.unwrap();
    assert_eq!(found.last.applied, Some(log_id(2, 29)));
    assert_eq!(found.repair, Some(LogRepair::Cut { lost: "the entries 30 to 32".to_owned() }));
    drop(found);
    assert!(refusal(open(dir.path())).fence().is_some(), "the inspection has changed the directory");
}

#[tokio::test]
async fn a_recovery_loses_only_what_follows_an_entry_without_any_copy() {
    let (dir, other) = (killed_server(7).await, killed_server(3).await);
    for (dir, own_damage) in [(&dir, 26), (&other, 27)] {
        flip(dir, 2, own_damage);
        flip(dir, 2, 31);
    }
    let found = Inspection::for_recovery(dir.path(), registry(), &[other.path().to_owned()]).await.unwrap();
    assert_eq!(found.last.applied, Some(log_id(2, 30)));
    assert_eq!(found.repair, Some(LogRepair::Cut { lost: "the entries 31 to 32".to_owned() }));
}

#[tokio::test]
async fn a_recovery_continues_an_intact_log_as_far_as_a_more_recent_one_allows() {
    let (dir, other) = (killed_server(7).await, killed_server(3).await);
    let mut disk = open(other.path()).unwrap();
    // A later primary has replaced the last entry.
    disk.log.save_vote(&Vote::new_committed(3, 2)).await.unwrap();
    disk.log.truncate_after(Some(log_id(2, 31))).await.unwrap();
    append(&mut disk.log, (32..36).map(|index| marked(3, index))).await;
    drop(disk);
    let copies = [other.path().to_owned()];
    let recover = async || {
        let found = Inspection::for_recovery(dir.path(), registry(), &copies).await.unwrap();
        (found.last.applied, found.repair)
    };
    assert_eq!(recover().await, (Some(log_id(3, 35)), Some(LogRepair::Extended { lost: None })));
    flip(&other, 3, 34);
    let lost = Some("the entries 34 to 35".to_owned());
    assert_eq!(recover().await, (Some(log_id(3, 33)), Some(LogRepair::Extended { lost })));
}

/// The bits are also in headers, lengths and checksums.
#[tokio::test]
async fn any_flipped_bit_is_survived_or_mended_from_an_intact_copy() {
    let (truth, other) = (killed_server(3).await, killed_server(7).await);
    let (mut rng, mut mended) = (Rng(1), 0);
    for _ in 0..40 {
        let dir = copy_of(&truth);
        let mut files = log_files(&dir);
        let (file, mut bytes) = files.swap_remove(rng.below(files.len() as u64) as usize);
        let filled = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at] != 0));
        let at = filled[rng.below(filled.len() as u64) as usize];
        bytes[at] ^= 1 << rng.below(8);
        std::fs::write(&file, bytes).unwrap();
        println!("byte {at} of {}", file.display());
        if open(dir.path()).is_err() {
            assert_eq!(mend(&dir, &other).unwrap(), Some(LogRepair::FromCopies));
            mended += 1;
        }
        check_whole(&dir);
    }
    assert!((5..35).contains(&mended), "{mended} cases needed the copy");
}

#[tokio::test]
async fn a_limit_on_threads_is_no_damage() {
    let dir = killed_server(7).await;
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.args(["--exact", "rules::repairs::threadless_process", "--ignored", "--test-threads=1"]);
    // No thread can have such a stack.
    let output =
        test.env("RUST_MIN_STACK", (1_u64 << 60).to_string()).env("DIR", dir.path()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains("1 passed"), "{output:?}");
    check_whole(&dir);
}

#[tokio::test]
#[ignore = "not a test: another one runs it as a process of its own"]
async fn threadless_process() {
    let dir = PathBuf::from(std::env::var_os("DIR").unwrap());
    let error = refusal(node_disk::open(&dir, registry(), &options()));
    assert!(matches!(error, DiskError::Io { .. }), "{error}");
}
