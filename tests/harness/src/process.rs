//! A process in the background: its output, the signals that it gets, and its end.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::cli::{Run, exit_code, quorate_command};
pub use crate::family::kill;
use crate::family::{Family, is_stopped};
use crate::sink::Sink;
use crate::{PATIENCE, temp_dir, until};

/// Number of log lines that a failed test prints for each process.
const TAIL: usize = 25;

/// Dropping it kills the process and its descendants. During a panic, it also prints the log's end.
#[derive(Debug)]
pub struct Process {
    pub name: String,
    /// Where [`Process::start`] sends stdout and stderr.
    pub sink: Sink,
    /// The processes of all runs, and their descendants.
    pub family: Family,
    pub(crate) log: PathBuf,
    child: Mutex<Option<Child>>,
    /// The directory for the output of [`Process::spawn`].
    dir: Option<TempDir>,
}

impl Process {
    /// Prepares a process that can be started many times, and logs to `NAME.log` in `dir`.
    pub fn new(name: &str, dir: &Path) -> Self {
        let (log, family) = (dir.join(format!("{name}.log")), Family::default());
        Self { name: name.to_owned(), sink: Sink::Log, family, log, child: Mutex::default(), dir: None }
    }

    pub fn start(&self, mut command: Command) {
        let (stdout, stderr) = self.sink.open(&self.log);
        self.launch(command.stdin(Stdio::null()).stdout(stdout).stderr(stderr));
    }

    /// Starts a command whose stdin is a pipe, and whose stdout is kept apart from its stderr.
    pub fn spawn(name: &str, mut command: Command) -> Self {
        let dir = temp_dir("process-");
        let mut process = Self::new(name, dir.path());
        let file = |name| File::create(dir.path().join(name)).expect("a file");
        process.launch(command.stdin(Stdio::piped()).stdout(file("stdout")).stderr(file("stderr")));
        (process.log, process.dir) = (dir.path().join("stderr"), Some(dir));
        process
    }

    /// Spawns `quorate` with the arguments `words`.
    pub fn quorate(name: &str, words: &[&str]) -> Self {
        let mut command = quorate_command();
        command.args(words);
        Self::spawn(name, command)
    }

    /// Starts a command with the stdin, stdout and stderr that the caller has set.
    pub fn launch(&self, command: &mut Command) {
        assert!(!self.runs(), "{} is already running", self.name);
        self.family.adopt(command);
        *self.child() = Some(command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}")));
    }

    fn child(&self) -> MutexGuard<'_, Option<Child>> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn pid(&self) -> u32 {
        self.child().as_ref().unwrap_or_else(|| panic!("{} does not run", self.name)).id()
    }

    /// Whether the process exists. It may be paused.
    pub fn runs(&self) -> bool {
        self.child().as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// After SIGSTOP, returns only when the process has stopped. The kernel gives the signal to one
    /// thread, and the others keep running until that thread gets a core.
    pub fn signal(&self, signal: Signal) {
        let pid = self.pid();
        assert!(kill(signal, pid), "{} has ended before {signal:?}", self.name);
        let deadline = Instant::now() + PATIENCE;
        while signal == Signal::STOP && !is_stopped(pid) {
            assert!(Instant::now() < deadline, "{} has not stopped after SIGSTOP", self.name);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Sends SIGKILL and waits for the end of the process. Its descendants continue.
    pub fn kill9(&self) {
        if let Some(mut child) = self.child().take() {
            child.kill().expect("the process can be killed");
            child.wait().expect("an exit status");
        }
    }

    /// Collects the exit status, if the process has ended. Each status is returned only once.
    pub fn ended(&self) -> Option<ExitStatus> {
        let mut child = self.child();
        let status = child.as_mut()?.try_wait().expect("the state of the process")?;
        *child = None;
        Some(status)
    }

    pub async fn wait(&self) -> ExitStatus {
        until(&format!("{} has ended", self.name), async || self.ended().ok_or("it runs".to_owned())).await
    }

    /// Waits for the end of the process, and returns its output.
    pub async fn finish(&self) -> Run {
        Run { code: exit_code(self.wait().await), stdout: self.stdout(), stderr: self.stderr() }
    }

    pub async fn stop(&self, signal: Signal) -> Run {
        self.signal(signal);
        self.finish().await
    }

    /// Calls `action` with the pipe to the process's stdin.
    pub fn with_stdin<T>(&self, action: impl FnOnce(&mut ChildStdin) -> T) -> T {
        action(self.child().as_mut().and_then(|child| child.stdin.as_mut()).expect("a pipe"))
    }

    pub fn types(&self, line: &str) {
        // One write, because the process may exit after the first of several lines.
        self.with_stdin(|stdin| stdin.write_all(format!("{line}\n").as_bytes())).expect("the process reads");
    }

    pub fn close_stdin(&self) {
        self.child().as_mut().expect("the process runs").stdin = None;
    }

    pub fn stdout(&self) -> String {
        self.dir.as_ref().map(|dir| read(&dir.path().join("stdout"))).unwrap_or_default()
    }

    pub fn stderr(&self) -> String {
        read(&self.log)
    }

    /// The whole output of all runs.
    pub fn log(&self) -> String {
        self.stdout() + &self.stderr()
    }

    /// The last lines of the log, with a heading.
    pub fn tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(TAIL)..].join("\n");
        format!("--- last lines of {}:\n{last}\n", self.name)
    }

    /// Waits until the process has printed `text` to stdout or stderr.
    pub async fn until_says(&self, text: &str) {
        let printed = async || if self.log().contains(text) { Ok(()) } else { Err(self.tail()) };
        until(&format!("{} has printed {text:?}", self.name), printed).await;
    }
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

impl Drop for Process {
    #[allow(clippy::print_stderr, reason = "the test runner shows it with the failure")]
    fn drop(&mut self) {
        if std::thread::panicking() && !self.log().is_empty() {
            eprintln!("{}", self.tail());
        }
        self.kill9();
    }
}
