//! Damage to the log's files.

use super::*;

/// A small entry, so that the tests can damage every byte of the log.
fn small(term: u64, index: u64) -> Entry {
    entry_of(term, index, &[(format!("k{}", index % 9), Some("v".repeat((index % 23) as usize)))])
}

/// An intact log of several files. Each has one batch, because they are small. All of them were
/// acknowledged.
struct LogTruth {
    dir: TempDir,
    /// The files in use, oldest first. One more may be prepared.
    files: Vec<PathBuf>,
    /// The log mark of the last flush. Some batches follow it.
    flushed: LogMark,
    /// The contents of the mark file at that flush.
    old_mark: Vec<u8>,
    log: Contents,
    /// The log without its last batch.
    shorter: Contents,
}

/// The state of the mark file.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Known {
    /// As after a kill: the mark covers all acknowledged records.
    All,
    /// As after a power cut: the mark is as old as the last flush. Additional damage to the end of
    /// the log then looks like an interrupted write.
    UpToTheFlush,
}

#[derive(Debug, Clone, PartialEq)]
struct Contents {
    vote: Option<Vote>,
    purged: Option<u64>,
    entries: Vec<Entry>,
}

async fn contents(log: &DeltaLog) -> Contents {
    let mut reader = log.clone();
    Contents {
        vote: reader.read_vote().await.unwrap(),
        purged: log.purged().map(|id| id.index),
        entries: read_all(log),
    }
}

async fn log_truth() -> LogTruth {
    let dir = scratch();
    let (mut log, _) = DeltaLog::open(dir.path(), &options()).unwrap();
    let vote =
        |term| Vote { leader_id: openraft::impls::leader_id_std::LeaderId::new(term, 1), committed: true };
    log.save_vote(&vote(1)).await.unwrap();
    append(&mut log, (0..30).map(|index| small(1, index))).await;
    log.purge(log_id(1, 11)).await.unwrap();
    log.save_vote(&vote(2)).await.unwrap();
    log.truncate_after(Some(log_id(1, 27))).await.unwrap();
    append(&mut log, (28..34).map(|index| small(2, index))).await;
    let flushed = log.sync().await.unwrap();
    let old_mark = std::fs::read(dir.path().join(MARK)).unwrap();
    log.save_vote(&vote(3)).await.unwrap();
    let shorter = contents(&log).await;
    log.save_committed(Some(log_id(2, 30))).await.unwrap();
    log.truncate_after(Some(log_id(2, 32))).await.unwrap();
    append(&mut log, (33..36).map(|index| small(3, index))).await;
    log.sync().await.unwrap();
    let files = log.files().into_iter().map(|name| dir.path().join("log").join(name)).collect();
    let log_now = contents(&log).await;
    drop(log);
    LogTruth { dir, files, flushed, old_mark, log: log_now, shorter }
}

pub(super) async fn log_cases() -> Tally {
    let truth = log_truth().await;
    let newest = truth.files.last().unwrap();
    assert!(truth.files.len() >= 3, "the log has too few files");
    let mut tally = Tally::default();
    let mut rng = Rng(1);
    for file in &truth.files {
        let good = std::fs::read(file).unwrap();
        let length = used(&good);
        // All bits of the newest header: lengths, positions, checksums.
        let all_bits = (0..length.min(160)).flat_map(|at| (0..8).map(move |bit| Damage::Flip { at, bit }));
        let one_bit: Vec<Damage> =
            (0..length).map(|at| Damage::Flip { at, bit: rng.below(8) as u8 }).collect();
        // Cut at every byte, and thus also between entries.
        let mut damages: Vec<Damage> = (0..length).map(|to| Damage::Cut { to }).collect();
        damages.extend((length..good.len()).step_by(97).map(|to| Damage::Cut { to }));
        for from in (0..length).step_by(16) {
            for size in [16, 512] {
                damages.push(Damage::Zero { from, to: (from + size).min(length) });
            }
        }
        damages.push(Damage::Remove);
        damages.push(Damage::Append(vec![0; 5000]));
        damages.push(Damage::Append(vec![0xa5; 700]));
        let newest = file == newest;
        let known_all = damages.iter().chain(&one_bit).cloned().chain(all_bits.filter(|_| newest));
        for damage in known_all.step_by(step()) {
            log_case(&truth, file, &good, &damage, newest, Known::All, &mut tally).await;
        }
        if newest {
            for damage in damages.into_iter().chain(one_bit).step_by(step()) {
                log_case(&truth, file, &good, &damage, newest, Known::UpToTheFlush, &mut tally).await;
            }
        }
    }
    mark_cases(&truth, &mut tally).await;
    assert!(tally.refused > 1_000 / step() && tally.tail_lost > 10 / step(), "{tally:?}");
    tally
}

/// Damage only to the mark: the log is intact and must open unchanged.
async fn mark_cases(truth: &LogTruth, tally: &mut Tally) {
    let file = truth.dir.path().join(MARK);
    let good = std::fs::read(&file).unwrap();
    let slots = [0..160, 4096..4256];
    let mut damages: Vec<Damage> =
        slots.into_iter().flatten().flat_map(|at| (0..8).map(move |bit| Damage::Flip { at, bit })).collect();
    damages.extend([0, 1, 100, 512, 4096, 4200, good.len() - 1].map(|to| Damage::Cut { to }));
    damages.extend([(0, 4096), (4096, 8192), (0, 8192)].map(|(from, to)| Damage::Zero { from, to }));
    damages.extend([Damage::Remove, Damage::Append(vec![0xa5; 700])]);
    for damage in damages.into_iter().step_by(step()) {
        say("mark", &file, &damage);
        let dir = scratch();
        copy(truth.dir.path(), dir.path());
        damage.apply(&dir.path().join(MARK), &good);
        let (log, torn) = DeltaLog::open_after(dir.path(), &options(), &truth.flushed).unwrap();
        assert_eq!((contents(&log).await, torn), (truth.log.clone(), vec![]));
        tally.intact += 1;
    }
}

async fn log_case(
    truth: &LogTruth,
    file: &Path,
    good: &[u8],
    damage: &Damage,
    newest: bool,
    known: Known,
    tally: &mut Tally,
) {
    say("log", file, damage);
    let dir = scratch();
    copy(truth.dir.path(), dir.path());
    if known == Known::UpToTheFlush {
        std::fs::write(dir.path().join(MARK), &truth.old_mark).unwrap();
    }
    damage.apply(&dir.path().join("log").join(file.file_name().unwrap()), good);
    let (log, torn) = match DeltaLog::open_after(dir.path(), &options(), &truth.flushed) {
        Ok(opened) => opened,
        Err(e) => {
            assert_eq!(e.kind(), std::io::ErrorKind::InvalidData, "{e}");
            assert!(!matches!(damage, Damage::Append(_)), "unused space was refused: {e}");
            tally.refused += 1;
            return;
        }
    };
    let found = contents(&log).await;
    write_and_start_again(log, dir.path(), &truth.flushed).await;
    if found == truth.log {
        tally.intact += 1;
        return;
    }
    assert_eq!(known, Known::UpToTheFlush, "acknowledged records were lost undetected: {found:?}");
    assert!(newest, "records in an older file were lost: {found:?}");
    assert_eq!(found, truth.shorter, "more than the last batch was lost");
    assert!(torn.len() <= 1);
    tally.tail_lost += 1;
}

/// Checks that the start has not destroyed what it has read, and that a write after it is durable.
async fn write_and_start_again(mut log: DeltaLog, dir: &Path, flushed: &LogMark) {
    let next = log.range().map_or(0, |(_, last)| last + 1);
    append(&mut log, [small(9, next)]).await;
    let written = contents(&log).await;
    // Closing the log writes nothing more. It only ends the thread that prepares the next file.
    drop(log);
    let (log, torn) = DeltaLog::open_after(dir, &options(), flushed).unwrap();
    assert_eq!((contents(&log).await, torn), (written, vec![]), "at the second start");
}
