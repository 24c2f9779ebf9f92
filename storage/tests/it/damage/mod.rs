//! Tests of damage to each kind of file: flipped bits, cut files, zeroed pages and missing files.
//!
//! Either all acknowledged data is still there, or the directory does not open, and the error names
//! the cause and the remedy. There must be no panic, hang, abort, huge allocation, silent loss or
//! silent change. A log that opens must also survive a further write and a second start.
//!
//! What the checks detect, and what they cannot detect:
//!
//! - `identity.json`: a checksum detects every change of a field.
//! - The log: every batch has a checksum and continues the one before it, and the oldest file must
//!   contain the first entry that is not purged. The log mark (`DIR/log-mark`) and the last flush of
//!   the tables record the end of the log, so any loss before that end is detected. After a kill,
//!   the mark covers all acknowledged writes. After a power cut, it may be older. Damage to the
//!   *last* batch, or a loss of its file, then looks like an interrupted write. The remaining part
//!   of the log is unchanged. Damage to earlier batches is always detected.
//! - The log mark: it has two slots with checksums, of which one is enough. `identity.json` records
//!   that there is a mark, so a missing or unreadable one is detected.
//! - The tables: each flush stores a hash of all rows, and each start recomputes it. If the end of
//!   sled's journal is damaged, sled restores an older flush. Then the server replays the log from
//!   there, or detects that the log is purged beyond that flush.
//! - Snapshots: they have a checksum for each frame, an end mark, and the hash of the rows.
//!
//! The cases run in a separate process with a memory limit. The test process detects if it panics,
//! aborts or hangs.

mod identity;
mod log;
mod server;
mod snapshots;
mod tables;

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use openraft::RaftSnapshotBuilder as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use openraft::vote::RaftLeaderId as _;
use quorate_storage::identity::Identity;
use quorate_storage::log::{DeltaLog, LogMark, LogOptions};
use quorate_storage::node_disk::{self, DiskError};
use quorate_storage::raft_types::{Entry, Vote, log_id};
use quorate_storage::snapshot;
use quorate_storage::state_machine::StateMachine;
use quorate_storage::store::SledStore;
use tempfile::TempDir;

use crate::support::{
    self, Rng, append, apply, copy, create, entry, entry_of, identity, read_all, registry, used,
};

/// The name of the log mark, in a server's directory.
const MARK: &str = "log-mark";
/// Time limit for one case.
const PATIENCE: Duration = Duration::from_secs(60);
/// Limit of address space for the process that runs the cases, in KiB.
const MEMORY_KIB: u64 = 6 << 20;

#[test]
fn identity_files() {
    watch("identity");
}

#[test]
fn log_files() {
    watch("log");
}

#[test]
fn any_file_of_a_lone_server() {
    watch("server");
}

#[test]
fn table_files() {
    watch("tables");
}

#[test]
fn snapshot_files() {
    watch("snapshot");
}

/// Runs the cases of `kind` in another process, and watches it.
fn watch(kind: &str) {
    let mut worker = Command::new("/bin/sh")
        .args(["-c", &format!("ulimit -v {MEMORY_KIB}; exec \"$0\" \"$@\"")])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "damage::worker_process", "--ignored", "--nocapture", "--test-threads=1"])
        .env("QUORATE_DAMAGE", kind)
        // Prevents sled from running the command `sync` at each opening, which would take long.
        .env("PATH", "/nonexistent")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (sender, lines) = channel();
    let out = BufReader::new(worker.stdout.take().unwrap());
    std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    // sled prints a lot on some kinds of damage. Read it, so that the pipe does not fill up and
    // block the worker.
    let errors = worker.stderr.take().unwrap();
    let errors = std::thread::spawn(move || {
        let mut text = Vec::new();
        BufReader::new(errors).read_to_end(&mut text).map(|_| String::from_utf8_lossy(&text).into_owned())
    });
    let mut case = String::new();
    let mut summary = None;
    loop {
        match lines.recv_timeout(PATIENCE) {
            Ok(line) if line.starts_with("case ") => case = line,
            Ok(line) if line.starts_with("cases: ") => summary = Some(line),
            Ok(_) => {}
            Err(RecvTimeoutError::Timeout) => {
                worker.kill().unwrap();
                worker.wait().unwrap();
                panic!("the worker hangs at {case}");
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    let status = worker.wait().unwrap();
    let errors = errors.join().unwrap().unwrap();
    let tail = errors.lines().rev().take(12).collect::<Vec<_>>().into_iter().rev().collect::<Vec<_>>();
    assert!(status.success(), "{status} at {case}\n{}", tail.join("\n"));
    println!("{kind}: {}", summary.expect("the worker printed no summary"));
}

/// The process that runs the cases.
#[tokio::test]
#[ignore = "not a test: the damage tests run it as a process of its own"]
async fn worker_process() {
    let kind = std::env::var("QUORATE_DAMAGE").expect("set by the damage tests");
    println!();
    let tally = match kind.as_str() {
        "identity" => identity::identity_cases(),
        "log" => log::log_cases().await,
        "server" => server::server_cases().await,
        "tables" => tables::table_cases().await,
        _ => snapshots::snapshot_cases().await,
    };
    println!("cases: {tally:?}");
}

/// The results of the cases.
#[derive(Debug, Default)]
struct Tally {
    intact: usize,
    refused: usize,
    /// The refused cases with the error [`DiskError::TailLost`].
    tail_refused: usize,
    /// Undetected losses after an outdated mark, which look like interrupted writes.
    tail_lost: usize,
}

/// A change to a file.
#[derive(Debug, Clone)]
enum Damage {
    Flip { at: usize, bit: u8 },
    Cut { to: usize },
    Zero { from: usize, to: usize },
    Append(Vec<u8>),
    Remove,
}

impl Damage {
    fn apply(&self, file: &Path, good: &[u8]) {
        let mut bytes = good.to_vec();
        match self {
            Self::Flip { at, bit } => bytes[*at] ^= 1 << bit,
            Self::Cut { to } => bytes.truncate(*to),
            Self::Zero { from, to } => bytes[*from..*to].fill(0),
            Self::Append(more) => bytes.extend_from_slice(more),
            Self::Remove => return std::fs::remove_file(file).unwrap(),
        }
        std::fs::write(file, bytes).unwrap();
    }
}

/// The long lists of cases run with this step, unless `QUORATE_TEST_ALL_DAMAGE` is set.
fn step() -> usize {
    if std::env::var_os("QUORATE_TEST_ALL_DAMAGE").is_some() { 1 } else { 5 }
}

fn say(kind: &str, file: &Path, damage: &Damage) {
    println!("case {kind} {} {damage:?}", file.file_name().unwrap().to_string_lossy());
}

/// A temporary directory, in memory if possible.
fn scratch() -> TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { TempDir::new_in(memory).unwrap() } else { TempDir::new().unwrap() }
}

/// The non-empty files in `dir` and its subdirectories, sorted.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&entry.path()));
        } else if entry.metadata().unwrap().len() > 0 {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}

fn options() -> LogOptions {
    LogOptions { chunk_bytes: 1 << 10, cache_bytes: 1 << 10 }
}
