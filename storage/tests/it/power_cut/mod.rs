//! Power cuts: no acknowledged write is lost, and the server opens without repairs.
//!
//! A writer process makes the same calls as openraft (append, vote, commit mark, truncation by a
//! new leader, purge, flush, install) in random order. Then the power of its disk is cut. The next
//! writer compares the disk with the steps that its predecessors reported, and continues. Some cuts
//! happen while a writer recovers or creates its directory.
//!
//! Some writers are killed without a power cut. The test then removes the end of the log in a copy
//! of the directory. The copy must not open, unless no acknowledged write is missing. The writer is
//! the only voter, so it continues with a new log if its tables contain all that the old one lost.
//!
//! `QUORATE_CUTS=300` makes a long run (`scripts/soak/power-cuts.sh`). `QUORATE_SEED=N` repeats the
//! random choices of an earlier run. It cannot repeat how far a writer gets before a cut.

mod check;
mod history;
mod rig;
mod writer;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use self::check::has_new_log;
use self::rig::Rig;
use crate::support::{self, Rng, used};

/// A writer without output for this long has hung.
const SILENCE: Duration = Duration::from_secs(60);
/// The counter of logs that did not open after their end was removed.
const REFUSED: &str = "tail taken: refused";
/// The counter of logs that were replaced after their end was removed.
const RENEWED: &str = "tail taken: in the tables";
/// Number of copies with a shortened log after each kill.
const TAILS: u64 = 4;
/// Number of further kills, at most, for an outcome that a run has not had.
const MORE_KILLS: usize = 40;
/// Number of power cuts before a new file system is created.
const CUTS_PER_DISK: u64 = 8;

/// Tests that need root. `scripts/test.sh long` runs them.
mod root {
    use super::*;

    #[test]
    #[ignore = "needs root, loop devices and mkfs.ext4"]
    fn no_acknowledged_write_is_lost_in_a_power_cut() {
        let rig = Rig::new("cuts");
        let cuts = number("QUORATE_CUTS").unwrap_or(25);
        let seed = number("QUORATE_SEED").unwrap_or_else(|| u64::from(std::process::id()));
        // Printed first, so that every failure shows it.
        println!("to repeat the random choices: QUORATE_SEED={seed} QUORATE_CUTS={cuts}");
        let mut run = Run { rig, rng: Rng(seed), journal: Vec::new(), seen: BTreeMap::new(), seed };
        run.cut_again_and_again(cuts);
        println!("power cuts: {cuts}, seed {seed}, nothing lost; {:?}", run.seen);
        for kind in ["write", "vote", "commit", "truncate", "purge", "flush", "install", REFUSED, RENEWED] {
            assert!(run.seen.contains_key(kind), "the run had no {kind}, so it does not test it");
        }
    }

    /// After a kill, unsynced writes are still in the page cache. The next process reads them, and
    /// openraft acknowledges them, so they must be synced first.
    #[test]
    #[ignore = "needs root, loop devices and mkfs.ext4"]
    fn unsynced_writes_of_a_killed_process_are_synced_at_the_next_start() {
        let rig = Rig::new("kill");
        let mut run = Run { rig, rng: Rng(1), journal: Vec::new(), seen: BTreeMap::new(), seed: 1 };
        // Two states of a server on another disk.
        let server = run.rig.scratch().join("server");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (disk, _machine) = runtime.block_on(support::server_with(&server, 20));
        copy_synced(&server, &run.rig.mount_point().join("server"));
        let mut log = disk.log.clone();
        runtime.block_on(support::append(&mut log, (21..=200).map(|index| support::entry(1, index))));
        for file in std::fs::read_dir(server.join("log")).unwrap() {
            let file = file.unwrap();
            // Written but not synced, like the files of a process that was killed before its
            // fdatasync.
            std::fs::copy(file.path(), run.rig.mount_point().join("server/log").join(file.file_name()))
                .unwrap();
        }
        for life in ["after the kill", "after the power cut"] {
            let mut writer = run.start("open");
            let mut found = String::new();
            run.listen(&mut writer, None, |line| {
                line.strip_prefix("found ").inspect(|last| found.push_str(last)).is_some()
            });
            assert_eq!(found, "200", "{life}");
            run.rig.cut_the_power();
            writer.kill();
            run.rig.unmount();
            run.rig.mount().unwrap();
        }
    }
}

fn copy_synced(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
    assert!(Command::new("sync").arg("-f").arg(to).status().unwrap().success());
}

/// The process that the power-cut tests start.
#[test]
#[ignore = "not a test: the power-cut test runs it as a process of its own"]
fn writer_process() {
    let path = |name: &str| std::env::var_os(name).expect("set by the power-cut test").into();
    writer::run(&writer::Settings {
        dir: path("QUORATE_WRITER_DIR"),
        journal: path("QUORATE_WRITER_JOURNAL"),
        scratch: path("QUORATE_WRITER_SCRATCH"),
        seed: number("QUORATE_WRITER_SEED").unwrap(),
        task: std::env::var("QUORATE_WRITER_TASK").expect("set by the power-cut test"),
    });
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

/// When to cut the power, or to kill the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    /// Right after the directory was created.
    Birth,
    /// While the writer creates or opens the directory, checks it, and replays the log.
    Recovery,
    /// During the random steps.
    Work,
    /// Right after a flush or an install, with no later step that syncs the log.
    Quiet,
}

struct Run {
    rig: Rig,
    rng: Rng,
    /// The output of the writers on this disk since the last check.
    journal: Vec<String>,
    /// The number of steps and power cuts of each kind.
    seen: BTreeMap<String, u64>,
    seed: u64,
}

impl Run {
    fn cut_again_and_again(&mut self, cuts: u64) {
        for cut in 0..cuts {
            println!("cut {cut}");
            if cut % CUTS_PER_DISK == 0 {
                self.check();
                // With writeback, the length of a file can reach the disk before its contents.
                self.rig.renew(["data=ordered", "data=writeback"][(cut / CUTS_PER_DISK % 2) as usize]);
                self.journal.clear();
            }
            if cut % 3 == 1 {
                self.kill_and_take_tails(Moment::Work);
            }
            let moment = match cut % 4 {
                0 if self.journal.is_empty() && self.rng.one_in(2) => Moment::Birth,
                0 => Moment::Recovery,
                1 => Moment::Quiet,
                _ => Moment::Work,
            };
            self.cut(moment);
        }
        // The outcome of a kill depends on how far the writer has got.
        for (outcome, moment) in [(REFUSED, Moment::Work), (RENEWED, Moment::Quiet)].repeat(MORE_KILLS) {
            if !self.seen.contains_key(outcome) {
                self.kill_and_take_tails(moment);
            }
        }
        self.check();
    }

    /// Runs a writer until the power is cut at `moment`.
    fn cut(&mut self, moment: Moment) {
        let mut writer = self.start("work");
        let pause = Duration::from_micros(self.rng.below(4_000));
        match moment {
            Moment::Birth => {
                self.listen(&mut writer, None, |line| line == "created");
            }
            Moment::Recovery => {
                let soon = Instant::now() + Duration::from_millis(1 + self.rng.below(80));
                self.listen(&mut writer, Some(soon), |line| line == "ready");
            }
            Moment::Work | Moment::Quiet => {
                self.await_steps(&mut writer, 80);
                if moment == Moment::Quiet {
                    self.listen(&mut writer, None, |line| line == "quiet");
                } else {
                    self.listen(&mut writer, Some(Instant::now() + pause), |_| false);
                }
            }
        }
        self.count(&format!("cut: {moment:?}"));
        self.rig.cut_the_power();
        writer.kill();
        while let Ok(line) = writer.lines.recv() {
            // Ignore acknowledgements after the cut: a running fsync may find that its transaction
            // is gone and return success. In a real power cut, nobody would receive them.
            if !line.starts_with("ack ") && line != "created" {
                self.hear(line);
            }
        }
        self.rig.unmount();
        self.rig.mount().unwrap();
    }

    /// Kills a writer without a power cut, and checks copies of its directory with a shortened log.
    /// They simulate a disk that loses synced data.
    fn kill_and_take_tails(&mut self, moment: Moment) {
        let mut writer = self.start("work");
        self.await_steps(&mut writer, 40);
        if moment == Moment::Quiet {
            self.listen(&mut writer, None, |line| line == "quiet");
        }
        writer.kill();
        while let Ok(line) = writer.lines.recv() {
            self.hear(line);
        }
        let copy = self.rig.scratch().join("short");
        for _ in 0..TAILS {
            let _ = std::fs::remove_dir_all(&copy);
            copy_synced(&self.rig.mount_point().join("server"), &copy);
            let logs = std::fs::read_dir(copy.join("log")).unwrap().map(|entry| entry.unwrap().path());
            let mut logs: Vec<_> =
                logs.filter(|path| path.extension().is_some_and(|name| name == "wal")).collect();
            logs.sort();
            // The last file may be unused yet.
            let newest = logs.iter().nth_back(self.rng.below(2) as usize).or(logs.last()).unwrap();
            let length = used(&std::fs::read(newest).unwrap()) as u64;
            let taken = self.rng.below(length.min(4_000) + 1);
            std::fs::OpenOptions::new().write(true).open(newest).unwrap().set_len(length - taken).unwrap();
            let mut writer = self.start_in("check-short", &copy);
            let last =
                std::iter::from_fn(|| writer.lines.recv_timeout(SILENCE).ok()).last().unwrap_or_default();
            match writer.child.wait().unwrap().code() {
                // The writer has found all acknowledged writes.
                Some(0) if has_new_log(&copy) => self.count(RENEWED),
                Some(0) => self.count("tail taken: nothing missing"),
                Some(3) if last.contains("may have been acknowledged") => self.count(REFUSED),
                code => panic!(
                    "seed {}: {taken} bytes taken from {}: {code:?}, {last:?}; {}",
                    self.seed,
                    newest.display(),
                    writer.errors()
                ),
            }
        }
    }

    /// Starts a writer that only checks the disk.
    fn check(&mut self) {
        if self.journal.is_empty() {
            return;
        }
        let mut writer = self.start("check");
        let ready = self.listen(&mut writer, None, |line| line == "ready");
        assert!(ready);
        let status = writer.child.wait().unwrap();
        assert!(status.success(), "the last check ended with {status}: {}", writer.errors());
    }

    fn start(&mut self, task: &str) -> Writer {
        let dir = self.rig.mount_point().join("server");
        self.start_in(task, &dir)
    }

    fn start_in(&mut self, task: &str, dir: &Path) -> Writer {
        let scratch = self.rig.scratch();
        let journal = scratch.join("journal");
        std::fs::write(&journal, self.journal.join("\n")).unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", "power_cut::writer_process", "--ignored", "--nocapture", "--test-threads=1"])
            // sled runs the command `sync` when it opens, which would hide missing syncs in our
            // code. An empty PATH prevents this.
            .env("PATH", "/nonexistent")
            .env("QUORATE_WRITER_DIR", dir)
            .env("QUORATE_WRITER_JOURNAL", journal)
            .env("QUORATE_WRITER_SCRATCH", scratch)
            .env("QUORATE_WRITER_TASK", task)
            .env("QUORATE_WRITER_SEED", self.rng.next().to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Writer::new(command.spawn().unwrap())
    }

    /// Records the writer's output until `end` returns true. Returns false at the deadline.
    fn listen(
        &mut self,
        writer: &mut Writer,
        deadline: Option<Instant>,
        mut end: impl FnMut(&str) -> bool,
    ) -> bool {
        loop {
            let patience =
                deadline.map_or(SILENCE, |deadline| deadline.saturating_duration_since(Instant::now()));
            match writer.lines.recv_timeout(patience) {
                Ok(line) => {
                    let ended = end(&line);
                    self.hear(line);
                    if ended {
                        return true;
                    }
                }
                Err(RecvTimeoutError::Timeout) if deadline.is_some() => return false,
                Err(RecvTimeoutError::Timeout) => panic!("seed {}: the writer hangs", self.seed),
                Err(RecvTimeoutError::Disconnected) => {
                    let status = writer.child.wait().unwrap();
                    let tail: Vec<&String> = self.journal.iter().rev().take(3).collect();
                    panic!(
                        "seed {}: the writer ended with {status} before the power cut; last output: \
                         {tail:?}; {}",
                        self.seed,
                        writer.errors()
                    );
                }
            }
        }
    }

    fn await_steps(&mut self, writer: &mut Writer, most: u64) {
        for _ in 0..=5 + self.rng.below(most) {
            self.listen(writer, None, |line| line.starts_with("op "));
        }
    }

    fn hear(&mut self, line: String) {
        if line.starts_with("base ") {
            self.journal.clear();
        }
        if let Some(kind) = line.strip_prefix("op ").and_then(|rest| rest.split(' ').nth(1)) {
            self.count(kind);
        }
        self.journal.push(line);
    }

    fn count(&mut self, what: &str) {
        *self.seen.entry(what.to_owned()).or_default() += 1;
    }
}

struct Writer {
    child: Child,
    lines: Receiver<String>,
}

impl Writer {
    fn new(mut child: Child) -> Self {
        let (sender, lines) = channel();
        let out = BufReader::new(child.stdout.take().unwrap());
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { child, lines }
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn errors(&mut self) -> String {
        self.child.stderr.take().and_then(|errors| std::io::read_to_string(errors).ok()).unwrap_or_default()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
