//! Opening a log that the crate `raft-log` wrote. `log/conversion.rs` describes its format.

use std::path::Path;

use super::*;

/// The optional log ids in a record of the state, as terms and indexes.
type Id = Option<(u64, u64)>;

fn record(kind: u32, content: &[&[u8]]) -> Vec<u8> {
    let mut bytes = [&kind.to_be_bytes()[..], &content.concat()].concat();
    let checksum = u64::from(crc32fast::hash(&bytes));
    bytes.extend(checksum.to_be_bytes());
    bytes
}

fn id(term: u64, index: u64) -> Vec<u8> {
    [term.to_be_bytes(), index.to_be_bytes()].concat()
}

fn vote_for(term: u64) -> Vec<u8> {
    [&[1][..], &id(term, 1), &[1]].concat()
}

fn appended(term: u64, indexes: std::ops::Range<u64>) -> Vec<u8> {
    let record = |index| {
        let Payload::Normal(Deltas(content)) = entry_of(term, index, 40).payload else { unreachable!() };
        let header = [&[1, 1][..], &(content.len() as u32).to_be_bytes()].concat();
        let checksum = |bytes: &[u8]| crc32fast::hash(bytes).to_be_bytes();
        record(1, &[&id(term, index), &header, &checksum(&header), &content, &checksum(&content)])
    };
    indexes.flat_map(record).collect()
}

fn state(vote: Option<u64>, last: Id, committed: Id, purged: Id) -> Vec<u8> {
    let vote = vote.map_or(vec![0], |term| [vec![1], vote_for(term)].concat());
    let id = |it: Id| it.map_or(vec![0], |(term, index)| [vec![1], id(term, index)].concat());
    record(5, &[&[1], &vote, &id(last), &id(committed), &id(purged), &[0]])
}

/// Writes an old log with all kinds of records to the server's directory `dir`. Returns its mark.
fn write_old_log(dir: &Path) -> LogMark {
    let files = [
        [state(None, None, None, None), record(0, &[&vote_for(1)]), appended(1, 0..10)].concat(),
        [
            state(Some(1), Some((1, 9)), None, None),
            appended(1, 10..20),
            record(2, &[&id(1, 5)]),
            record(4, &[&id(1, 3)]),
        ]
        .concat(),
        [
            state(Some(1), Some((1, 19)), Some((1, 5)), Some((1, 3))),
            record(3, &[&[1], &id(1, 17)]),
            record(0, &[&vote_for(2)]),
            appended(2, 18..25),
        ]
        .concat(),
    ];
    std::fs::create_dir_all(dir.join("log")).unwrap();
    std::fs::write(dir.join("log/LOCK"), b"").unwrap();
    let mut end = 0;
    for bytes in files {
        // The name contains the position as 20 digits in groups of three.
        let digits = format!("{end:020}");
        let groups = std::iter::once(&digits[..2]).chain((2..20).step_by(3).map(|at| &digits[at..at + 3]));
        let name = format!("r-{}.wal", groups.collect::<Vec<_>>().join("_"));
        std::fs::write(dir.join("log").join(name), &bytes).unwrap();
        end += bytes.len() as u64;
    }
    LogMark { last: Some(log_id(2, 24)), vote: Some(vote(2)), end }
}

fn content() -> Vec<(u64, u64)> {
    [expected(1, 4..18), expected(2, 18..25)].concat()
}

/// Opens the log, and checks that it is the whole converted one.
fn check(dir: &TempDir, mark: &LogMark) -> DeltaLog {
    let (log, torn) = open_after(dir, mark).unwrap();
    assert_eq!((ids(&log), torn), (content(), vec![]));
    let found = (log.purged(), log.committed(), log.mark().vote);
    assert_eq!(found, (Some(log_id(1, 3)), Some(log_id(1, 5)), Some(vote(2))));
    assert!(log.mark().end > mark.end, "the marks in the tables would refuse this log");
    assert!(!dir.path().join("log-new").exists(), "the old files remain");
    log
}

#[tokio::test]
async fn a_log_of_the_old_format_is_converted() {
    let dir = tempfile::tempdir().unwrap();
    let mark = write_old_log(dir.path());
    assert!(DeltaLog::exists(&crate::fs::Os, dir.path()).unwrap());
    let mut log = check(&dir, &mark);
    let entry = log.read(20, 21).unwrap();
    assert_eq!(entry, [entry_of(2, 20, 40)]);
    let in_use = open_after(&dir, &mark).map(drop).unwrap_err();
    assert_eq!(in_use.kind(), io::ErrorKind::WouldBlock, "the new log is not locked");
    append(&mut log, entries(2, 25..30)).await;
    drop(log);
    assert_eq!(ids(&open(&dir)), [content(), expected(2, 25..30)].concat());
}

/// Creates what a crash leaves in `log` and in `log-new`.
type Leave<'a> = &'a dyn Fn(&Path, &Path);

#[tokio::test]
async fn a_conversion_can_be_interrupted_at_any_step() {
    let copy = |from: &Path, to: &Path| {
        std::fs::create_dir_all(to).unwrap();
        for file in std::fs::read_dir(from).unwrap().map(|file| file.unwrap()) {
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    };
    let old = tempfile::tempdir().unwrap();
    let new = tempfile::tempdir().unwrap();
    let mark = write_old_log(old.path());
    write_old_log(new.path());
    drop(check(&new, &mark));
    let old = old.path().join("log");
    let new = new.path().join("log");
    let steps: [Leave; 6] = [
        &|log, _| copy(&old, log),
        &|log, beside| {
            copy(&old, log);
            std::fs::create_dir(beside).unwrap();
            std::fs::write(beside.join("00000000000000000001.tmp"), b"half").unwrap();
        },
        &|log, beside| {
            copy(&old, log);
            copy(&new, beside);
        },
        &|log, beside| {
            copy(&new, log);
            copy(&old, beside);
        },
        &|log, beside| {
            copy(&new, log);
            copy(&old, beside);
            std::fs::remove_file(beside.join("r-00_000_000_000_000_000_000.wal")).unwrap();
        },
        &|log, _| copy(&new, log),
    ];
    for leave in steps {
        let dir = tempfile::tempdir().unwrap();
        leave(&dir.path().join("log"), &dir.path().join("log-new"));
        drop(check(&dir, &mark));
        drop(check(&dir, &mark));
    }
}

#[tokio::test]
async fn a_damaged_log_of_the_old_format_is_not_converted() {
    let dir = tempfile::tempdir().unwrap();
    let mark = write_old_log(dir.path());
    for file in files(&dir) {
        let whole = std::fs::read(&file).unwrap();
        let refuses = |bytes: Option<&[u8]>, what: &str| {
            match bytes {
                Some(bytes) => std::fs::write(&file, bytes).unwrap(),
                None => std::fs::remove_file(&file).unwrap(),
            }
            match open_after(&dir, &mark) {
                Ok(_) => panic!("{}: {what} was not detected", file.display()),
                Err(e) => assert_eq!(e.kind(), io::ErrorKind::InvalidData, "{what}: {e}"),
            }
            assert_eq!(std::fs::read(&file).ok().as_deref(), bytes, "a refused log was changed");
        };
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << (at % 8);
            refuses(Some(&flipped), &format!("a flipped bit in byte {at}"));
            refuses(Some(&whole[..at]), &format!("a cut to {at} bytes"));
        }
        refuses(None, "a missing file");
        std::fs::write(&file, whole).unwrap();
    }
    drop(check(&dir, &mark));
}

#[tokio::test]
async fn an_incomplete_write_at_the_end_of_the_old_log_is_reported() {
    // The file is cut, or its last sector was not written.
    let interrupts: [fn(&mut Vec<u8>); 2] = [
        |file| file.truncate(file.len() - 9),
        |file| {
            let sector = (file.len() - 1) / 512 * 512;
            file[sector..].fill(0);
        },
    ];
    for interrupt in interrupts {
        let dir = tempfile::tempdir().unwrap();
        write_old_log(dir.path());
        let file = files(&dir).pop().unwrap();
        let mut bytes = std::fs::read(&file).unwrap();
        interrupt(&mut bytes);
        std::fs::write(&file, bytes).unwrap();
        let (log, torn) = open_after(&dir, &LogMark::default()).unwrap();
        assert!(matches!(&torn[..], [torn] if torn.file == file && torn.bytes > 0), "{torn:?}");
        let left = ids(&log);
        assert!(left.len() > 14 && left.len() < 21 && content().starts_with(&left), "{left:?}");
    }
}
