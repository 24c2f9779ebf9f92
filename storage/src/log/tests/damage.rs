//! Opening a log whose files are cut, missing or damaged.

use super::*;

/// The files of the log, without an empty one that is prepared for later.
fn files(dir: &TempDir) -> Vec<PathBuf> {
    let mut files = super::files(dir);
    files.pop_if(|last| used(last) == 0);
    files
}

fn refused(dir: &TempDir) -> io::Error {
    open_after(dir, &LogMark::default()).map(drop).expect_err("a damaged log was opened")
}

/// Removes the last `bytes` of the log, and the unused space after them.
fn cut(file: &std::path::Path, bytes: u64) {
    let length = used(file) - bytes;
    OpenOptions::new().write(true).open(file).unwrap().set_len(length).unwrap();
}

/// Removes the mark, as after a power cut before the first mark was on disk, or in a directory of
/// an older version.
fn forget_mark(dir: &TempDir) {
    std::fs::remove_file(dir.path().join(mark::FILE)).unwrap();
}

#[tokio::test]
async fn a_torn_tail_is_reported_and_overwritten() {
    let (dir, mut log) = log_with(9).await;
    append(&mut log, entries(1, 9..12)).await;
    drop(log);
    forget_mark(&dir);
    let file = files(&dir).pop().unwrap();
    cut(&file, 7);
    let (mut log, torn) = open_after(&dir, &LogMark::default()).unwrap();
    assert_eq!(torn, [TornTail { file, bytes: 4096 }]);
    assert_eq!(ids(&log), expected(1, 0..9));
    append(&mut log, entries(2, 9..12)).await;
    drop(log);
    assert_eq!(ids(&open(&dir)), [expected(1, 0..9), expected(2, 9..12)].concat());
}

/// The error for a log that lost its acknowledged end. Also checks that the files are unchanged.
fn lost_tail(dir: &TempDir) -> LostTail {
    let bytes = |file: &PathBuf| std::fs::read(file).unwrap();
    let before: Vec<_> = files(dir).iter().map(bytes).collect();
    let error = refused(dir);
    assert_eq!(files(dir).iter().map(bytes).collect::<Vec<_>>(), before, "a refused log was changed");
    error.downcast().unwrap()
}

#[tokio::test]
async fn a_lost_acknowledged_end_is_always_detected() {
    let (dir, mut log) = log_with(10).await;
    log.save_vote(&vote(4)).await.unwrap();
    append(&mut log, entries(4, 10..13)).await;
    let end = log.mark().end;
    drop(log);
    let file = files(&dir).pop().unwrap();
    let whole = std::fs::read(&file).unwrap();
    let mut borders = 0;
    // Where bytes are zero, a cut or a flipped bit may hit unused space. But the first byte of a batch
    // is part of a random checksum, and can be zero by chance.
    let covered: Vec<usize> =
        (0..used(&file) as usize).filter(|&at| whole[at] != 0 || at % 4096 == 0).collect();
    for &length in &covered {
        std::fs::write(&file, &whole[..length]).unwrap();
        let lost = lost_tail(&dir);
        assert_eq!((lost.wanted.end, lost.wanted.last), (end, Some(log_id(4, 12))), "cut to {length}");
        assert!(lost.offset <= length as u64 && lost.reached.end < end, "{lost:?}");
        borders += u32::from(lost.offset == length as u64);
        let text = lost.to_string();
        let says = text.contains("may have been acknowledged") && text.contains(&*file.to_string_lossy());
        assert!(says && text.contains(&format!("byte {} ", lost.offset)), "{text}");
        std::fs::write(&file, [&whole[..length], &vec![0; whole.len() - length]].concat()).unwrap();
        lost_tail(&dir);
    }
    assert_eq!(borders, 4, "not all batches were cut off");
    for &at in &covered {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        std::fs::write(&file, bytes).unwrap();
        lost_tail(&dir);
    }
    std::fs::write(&file, &whole).unwrap();
    assert_eq!(ids(&open(&dir)).len(), 13);
}

/// The last batch is a vote, or entries whose last bytes are zeros and reach into a second block.
#[tokio::test]
async fn a_log_that_is_cut_at_any_length_survives_a_write_and_a_second_start() {
    for is_vote in [true, false] {
        // In memory if possible, because each start syncs several files.
        let dir = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        let mut log = open(&dir);
        // The content of entry 251 consists of zeros.
        log.purge(log_id(1, 248)).await.unwrap();
        append(&mut log, entries(1, 249..250)).await;
        let start = log.disk_bytes() as usize;
        if is_vote {
            log.save_vote(&vote(2)).await.unwrap()
        } else {
            append(&mut log, vec![entry_of(1, 250, 3_700), entry_of(1, 251, 200)]).await
        }
        let end = log.disk_bytes() as usize;
        let whole_log = log.mark();
        let file = files(&dir).pop().unwrap();
        drop(log);
        let whole = std::fs::read(&file).unwrap();
        let needed = used(&file) as usize;
        // The block of a vote has nothing but zeros after its header.
        let last = if is_vote { start + 300 } else { end };
        let step = if std::env::var_os("QUORATE_TEST_ALL_DAMAGE").is_some() { 1 } else { 5 };
        for length in (start..=last).step_by(step) {
            super::files(&dir).iter().for_each(|file| std::fs::remove_file(file).unwrap());
            std::fs::write(&file, &whole[..length]).unwrap();
            forget_mark(&dir);
            let (mut log, _) = open_after(&dir, &LogMark::default()).unwrap();
            let is_intact = length.next_multiple_of(4096) == end && length >= needed;
            assert_eq!(log.mark() == whole_log, is_intact, "cut to {length}");
            // Sometimes the server crashes before it writes.
            if length % 8 != 7 {
                let next = log.range().unwrap().1 + 1;
                append(&mut log, entries(2, next..next + 1)).await;
            }
            let acknowledged = (log.mark(), ids(&log));
            drop(log);
            forget_mark(&dir);
            let log = open(&dir);
            assert_eq!((log.mark(), ids(&log)), acknowledged, "cut to {length}");
        }
    }
}

#[tokio::test]
async fn the_error_names_the_lost_records() {
    async fn lost_after(write: impl AsyncFnOnce(&mut DeltaLog)) -> String {
        let (dir, mut log) = log_with(10).await;
        let before = used(&files(&dir).pop().unwrap()).next_multiple_of(4096);
        write(&mut log).await;
        log.sync().await.unwrap();
        drop(log);
        let file = OpenOptions::new().write(true).open(files(&dir).pop().unwrap()).unwrap();
        file.set_len(before).unwrap();
        lost_tail(&dir).to_string()
    }
    let text = lost_after(async |log| append(log, entries(2, 10..13)).await).await;
    assert!(text.contains("Lost: entries 10 to 12."), "{text}");
    assert!(text.contains("after entry 9 of term 1") && text.contains("with entry 12 of term 2"), "{text}");
    let text = lost_after(async |log| log.save_vote(&vote(7)).await.unwrap()).await;
    assert!(text.contains("Lost: a vote.") && text.contains("in term 7"), "{text}");
    let text = lost_after(async |log| log.truncate_after(Some(log_id(1, 5))).await.unwrap()).await;
    assert!(text.contains("Lost: the removal of entries"), "{text}");
}

#[tokio::test]
async fn committed_entries_are_not_removed_for_a_primary_that_lacks_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    log.save_vote(&vote(2)).await.unwrap();
    append(&mut log, entries(1, 0..10)).await;
    log.note_applied(log_id(1, 6));
    log.truncate_after(Some(log_id(1, 8))).await.unwrap();
    log.sync().await.unwrap();
    let agrees = |term, ids: &[(u64, u64)]| {
        log.check_agrees(&vote(term), ids.iter().map(|(term, index)| log_id(*term, *index)))
    };
    agrees(2, &[(1, 6), (2, 7), (2, 8)]).unwrap();
    agrees(2, &[(1, 4), (1, 5)]).unwrap();
    // A deposed primary is ignored, because openraft rejects it.
    agrees(1, &[(0, 6)]).unwrap();
    assert_eq!(log.overwritten(), None);
    let evidence = agrees(2, &[(1, 5), (2, 6)]).unwrap_err();
    for part in ["entry 6 of term 1", "entry 6 of term 2", "may have been acknowledged", "primary of term 2"]
    {
        assert!(evidence.contains(part), "{part} is missing in {evidence}");
    }
    assert_eq!(log.overwritten(), Some(&*evidence));
    let error = log.save_vote(&vote(3)).await.unwrap_err().to_string();
    assert!(error.contains(&evidence), "{error}");
    drop(log);

    // A truncation without such a comparison.
    let mut log = open(&dir);
    log.note_applied(log_id(1, 6));
    let error = log.truncate_after(Some(log_id(1, 5))).await.unwrap_err().to_string();
    assert!(
        error.contains("all entries after entry 5 of term 1") && error.contains("may have been"),
        "{error}"
    );
    assert!(log.overwritten().is_some());
    assert_eq!(tokio::time::timeout(Duration::from_secs(5), log.failed()).await.unwrap(), error);
    drop(log);
    assert_eq!(ids(&open(&dir)), expected(1, 0..9), "nothing was removed");
}

#[tokio::test]
async fn zeros_after_the_end_are_unused_and_zeros_before_it_are_damage() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    for from in [0, 10, 20] {
        append(&mut log, entries(1, from..from + 10)).await;
    }
    drop(log);
    // Without the mark, only a later batch shows that an earlier one was on disk.
    forget_mark(&dir);
    let file = files(&dir).pop().unwrap();
    let whole = std::fs::read(&file).unwrap();
    let mut longer = whole.clone();
    longer.resize(whole.len() + 5_000, 0);
    std::fs::write(&file, &longer).unwrap();
    assert_eq!(ids(&open(&dir)), expected(1, 0..30));

    forget_mark(&dir);
    for block in [0, 1, 2] {
        let mut holed = whole.clone();
        holed[block * 4096..][..512].fill(0);
        std::fs::write(&file, &holed).unwrap();
        assert_eq!(refused(&dir).kind(), io::ErrorKind::InvalidData);
        assert_eq!(std::fs::read(&file).unwrap(), holed, "the damaged file was changed");
    }
}

#[tokio::test]
async fn a_mark_refuses_a_log_that_lost_entries_votes_or_truncations() {
    let (dir, mut log) = log_with(10).await;
    let earlier = copy_of(&dir);
    log.save_vote(&vote(5)).await.unwrap();
    log.truncate_after(Some(log_id(1, 7))).await.unwrap();
    let mark = log.sync().await.unwrap();

    let error = refused_behind(&earlier, &mark);
    assert!(error.contains(&mark.end.to_string()) && error.contains("lost"), "{error}");

    // Only the truncation is lost: the log has more entries, but ends earlier.
    let tail = copy_of(&dir);
    let file = files(&tail).pop().unwrap();
    cut(&file, 3);
    let before = std::fs::read(&file).unwrap();
    // An attempt must not change the files, or the next one could succeed.
    for _ in 0..3 {
        refused_behind(&tail, &mark);
        assert_eq!(std::fs::read(&file).unwrap(), before);
    }
    let (cut_log, torn) = open_after(&tail, &LogMark::default()).unwrap();
    assert_eq!((torn.len(), cut_log.range()), (0, Some((0, 9))), "without a mark, it is unused space");
}

fn refused_behind(dir: &TempDir, mark: &LogMark) -> String {
    let error = open_after(dir, mark).map(drop).expect_err("a log that ends before the mark was opened");
    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    error.to_string()
}

#[tokio::test]
async fn a_mark_accepts_a_log_that_was_truncated_or_purged_since() {
    let (dir, mut log) = log_with(10).await;
    let mark = log.sync().await.unwrap();
    log.truncate_after(Some(log_id(1, 4))).await.unwrap();
    log.purge(log_id(1, 3)).await.unwrap();
    let later = log.sync().await.unwrap();
    assert!(later.last < mark.last && later.end > mark.end);
    drop(log);
    for mark in [&mark, &later] {
        let (log, _) = open_after(&dir, mark).unwrap();
        assert_eq!(ids(&log), expected(1, 4..5));
    }
}

#[tokio::test]
async fn a_missing_file_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    append_singly(&mut log, 50, 300).await;
    let mark = log.sync().await.unwrap();
    drop(log);
    let all = files(&dir);
    assert!(all.len() > 4);
    for file in &all {
        let copy = copy_of(&dir);
        std::fs::remove_file(copy.path().join("log").join(file.file_name().unwrap())).unwrap();
        refused_behind(&copy, &mark);
    }
}

#[tokio::test]
async fn damage_to_a_purged_file_does_no_harm() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    append_singly(&mut log, 100, 300).await;
    log.purge(log_id(1, 79)).await.unwrap();
    log.sync().await.unwrap();
    let needed = dir.path().join("log").join(&log.files()[0]);
    drop(log);
    let purged: Vec<PathBuf> = files(&dir).into_iter().filter(|file| *file < needed).collect();
    assert!(!purged.is_empty(), "no file was kept for later use");
    for file in purged {
        let whole = std::fs::read(&file).unwrap();
        for at in [9, 5_000] {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(ids(&open(&dir)), expected(1, 80..100));
        }
    }
}

#[tokio::test]
async fn an_empty_only_file_is_damage_not_a_torn_tail() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(&dir);
    log.save_vote(&vote(4)).await.unwrap();
    drop(log);
    std::fs::write(files(&dir).pop().unwrap(), b"").unwrap();
    assert_eq!(refused(&dir).kind(), io::ErrorKind::InvalidData);
}
