//! Fails the Nth file operation of a real store and log, as SQLite tests itself.
//!
//! A first run counts the operations of a [`Scenario`]. Each of them gives eight cases: `ENOSPC` or
//! `EIO`; once or from then on; then a stop or a kill. The server must not abort or hang. Another
//! process then starts it twice, and compares all rows with a model.
//!
//! `QUORATE_IO_ERRORS` sets the number of cases for each scenario, or `all`. `QUORATE_TEST_SEED`
//! selects them. sled's threads can change the order of operations, so a seed may not replay a
//! failure; the message names the operation.

mod injector;
mod server;
mod sync_counts;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use self::injector::{Fault, Injector, Operation};
use self::server::{Outcome, Scenario};
use crate::support::Rng;

const SAMPLE: usize = 24;
/// The variable that makes this program a child, and holds its task.
const TASK: &str = "QUORATE_IO_ERRORS_TASK";
/// A child that takes longer hangs.
const PATIENCE: Duration = Duration::from_secs(60);
const NO_FAULT: Fault = Fault { after: usize::MAX, errno: 0, lasts: false };

#[derive(Serialize, Deserialize)]
enum Task {
    Prepare,
    Run { fault: Fault, stops: bool },
    Check(Outcome),
}

/// Whether the operation of a server in `dir` takes part.
fn counts(scenario: Scenario, dir: &Path, Operation { name, path, .. }: &Operation) -> bool {
    // sled has 78 files of pages, and treats all empty ones alike. The first stands for the others.
    let is_empty = || !dir.join(path).metadata().is_ok_and(|file| file.len() > 0);
    if path.contains("/slabs/") && !path.ends_with("/64") && name != "write" && is_empty() {
        return false;
    }
    // A known fault of sled: its background thread takes a failed read of a full log for the end.
    // `journal::prefetch` lets that read hit the page cache, but this error would strike there too.
    let has_successor = |(store, number): (&str, &str)| {
        let next = u64::from_str_radix(number, 16).unwrap() + 1;
        dir.join(format!("{store}/log_{next:016x}")).exists()
    };
    !(scenario == Scenario::Journal && name == "read" && path.split_once("/log_").is_some_and(has_successor))
}

/// Does nothing, unless [`Rig::spawn`] has started this process.
#[test]
fn child() {
    let Ok(task) = std::env::var(TASK) else { return };
    let (scenario, dir, task): (Scenario, PathBuf, Task) = serde_json::from_str(&task).unwrap();
    std::thread::spawn(|| {
        std::thread::sleep(PATIENCE);
        println!("the server hangs");
        std::process::exit(1);
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    match task {
        Task::Prepare => runtime.block_on(scenario.prepare(&dir)).unwrap(),
        Task::Check(outcome) => runtime.block_on(scenario.check(&dir, outcome)).unwrap(),
        Task::Run { fault, stops } => {
            let root = dir.clone();
            let injector =
                Injector::install(dir.clone(), move |operation| counts(scenario, &root, operation));
            let outcome = runtime.block_on(scenario.run(&dir, || injector.arm(fault), stops));
            if stops {
                drop(runtime);
            }
            let report = serde_json::to_vec(&(outcome, injector.operations())).unwrap();
            std::fs::write(dir.with_extension("json"), report).unwrap();
            kill_process(getpid(), Signal::KILL).unwrap();
        }
    }
}

/// Runs the cases of a scenario, each on a copy of one directory.
struct Rig {
    scenario: Scenario,
    root: TempDir,
}

impl Rig {
    fn new(scenario: Scenario) -> Self {
        // In memory if possible, where syncs take no time.
        let rig =
            Self { scenario, root: tempfile::tempdir_in("/dev/shm").or_else(|_| TempDir::new()).unwrap() };
        rig.spawn("original", Task::Prepare).unwrap();
        rig
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().canonicalize().unwrap().join(name)
    }

    /// Runs a child to its end. The error has its output.
    fn spawn(&self, dir: &str, task: Task) -> Result<(), String> {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "io_errors::child", "--nocapture"])
            .env(TASK, serde_json::to_string(&(self.scenario, self.path(dir), task)).unwrap())
            // Otherwise sled runs `sync`.
            .env("PATH", "/nonexistent")
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(()) } else { Err(format!("{}: {said}", output.status)) }
    }

    fn run(&self, fault: Fault, stops: bool) -> Result<(Outcome, Vec<Operation>), String> {
        let [original, dir, report] = ["original", "server", "server.json"].map(|name| self.path(name));
        // They do not exist before the first case.
        let _ = (std::fs::remove_dir_all(&dir), std::fs::remove_file(&report));
        assert!(Command::new("cp").arg("-a").args([original, dir]).status().unwrap().success());
        let end = self.spawn("server", Task::Run { fault, stops }).unwrap_err();
        let report = std::fs::read(report).map_err(|_| end)?;
        Ok(serde_json::from_slice(&report).unwrap())
    }

    /// Runs the scenario, and checks what it has left.
    fn case(&self, fault: Fault, stops: bool) -> Result<Vec<Operation>, String> {
        let (outcome, operations) = self.run(fault, stops)?;
        let failed = operations.get(fault.after);
        assert!(failed.is_some() || outcome.error.is_none(), "an error without a fault: {outcome:?}");
        let checked = self.spawn("server", Task::Check(outcome.clone()));
        checked.map_err(|said| format!("{failed:?}, {outcome:?}, then {said}"))?;
        Ok(operations)
    }
}

fn survives(scenario: Scenario) {
    let (rig, mut cases) = (Rig::new(scenario), Vec::new());
    for stops in [false, true] {
        for (after, operation) in rig.case(NO_FAULT, stops).unwrap().into_iter().enumerate() {
            for errno in [libc::ENOSPC, libc::EIO] {
                cases.extend(
                    [false, true].map(|lasts| (Fault { after, errno, lasts }, stops, operation.clone())),
                );
            }
        }
    }
    let (total, wanted) = (cases.len(), std::env::var("QUORATE_IO_ERRORS"));
    let seed = std::env::var("QUORATE_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    if wanted.as_deref() != Ok("all") {
        // Writes and syncs are a small part of the operations, but the riskiest.
        let (mut rng, weight) =
            (Rng(seed), |name: &str| if ["write", "sync"].contains(&name) { 4 } else { 1 });
        cases.sort_by_cached_key(|(.., operation)| rng.next() / weight(&operation.name));
        cases.truncate(wanted.map_or(SAMPLE, |count| count.parse().unwrap()));
    }
    let (mut errors, mut failures) = (Vec::new(), 0);
    for (fault, stops, operation) in &cases {
        match rig.case(*fault, *stops) {
            Ok(operations) => errors.push(operations.iter().filter(|operation| operation.failed).count()),
            Err(why) => {
                println!(
                    "{scenario:?} fails at {} {}, {fault:?}, stops: {stops}: {why}",
                    operation.name, operation.path
                );
                failures += 1;
            }
        }
    }
    assert_eq!(failures, 0, "of {} cases, with seed {seed}", cases.len());
    let (struck, errors) = (errors.iter().filter(|count| **count > 0).count(), errors.iter().sum::<usize>());
    assert!(struck > 0, "no error was injected");
    println!("{scenario:?}: {errors} injected errors in {struck} of {total} cases");
}

#[test]
fn in_a_flush() {
    survives(Scenario::Flush);
}

#[test]
fn in_a_merge_of_the_journal() {
    survives(Scenario::Journal);
}

#[test]
fn in_a_snapshot() {
    survives(Scenario::Snapshot);
}

#[test]
fn in_an_install() {
    survives(Scenario::Install);
}

#[test]
fn in_a_conversion_of_the_tables() {
    survives(Scenario::Conversion);
}

#[test]
fn in_a_conversion_of_the_log() {
    survives(Scenario::LogConversion);
}

#[test]
fn in_a_compaction() {
    survives(Scenario::Compaction);
}

#[test]
fn in_a_start() {
    survives(Scenario::Start);
}

#[test]
fn in_a_stop() {
    survives(Scenario::Stop);
}

#[test]
fn a_new_log_of_the_journal_is_durable_before_the_position_names_it() {
    let operations = Rig::new(Scenario::Journal).case(NO_FAULT, false).unwrap();
    let is = |operation: &Operation, name, part| operation.name == name && operation.path.contains(part);
    let created = operations.iter().position(|it| is(it, "create", "/metadata/log_")).unwrap();
    let named = created + operations[created..].iter().position(|it| is(it, "rename", "/position")).unwrap();
    let mut synced = operations[created..named].iter().filter(|it| it.name == "sync");
    assert!(synced.any(|it| it.path == operations[created].path), "{operations:#?}");
    assert!(synced.any(|it| it.path.ends_with("/metadata")), "{operations:#?}");
}

/// sled panics if it can neither read a page nor find out the length of its file.
#[test]
fn a_disk_that_cannot_be_read_does_not_count_as_damaged() {
    let rig = Rig::new(Scenario::Start);
    let operations = rig.case(NO_FAULT, false).unwrap();
    let after = operations.iter().position(|it| it.name == "read" && it.path.contains("/slabs/")).unwrap();
    rig.case(Fault { after, errno: libc::EIO, lasts: true }, false).unwrap();
}

#[test]
fn a_later_flush_reports_the_error_of_the_one_that_failed() {
    let rig = Rig::new(Scenario::Snapshot);
    let operations = rig.case(NO_FAULT, false).unwrap();
    let after = operations.iter().position(|it| it.name == "write" && it.path.ends_with("/values")).unwrap();
    let (outcome, _) = rig.run(Fault { after, errno: libc::ENOSPC, lasts: false }, false).unwrap();
    assert!(outcome.error.unwrap().contains("(os error 28)"));
}
