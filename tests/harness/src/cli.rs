//! Runs commands as a user does, and captures their output and exit code.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Seek as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use serde::de::DeserializeOwned;

/// Time limit for a command. The longest one is a promotion that waits for a dead learner.
const PATIENCE: Duration = Duration::from_secs(90);

/// The result of a finished command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// The exit code, or the negated number of the signal that ended the command.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Run {
    /// Panics unless the exit code is `code`.
    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    /// Panics unless stdout or stderr contains `text`.
    #[track_caller]
    pub fn says(self, text: &str) -> Self {
        assert!(self.text().contains(text), "{text:?} is not in\n{}", self.text());
        self
    }

    /// Panics unless the exit code is `code`, and stderr contains `cause`.
    #[track_caller]
    pub fn fails(self, code: i32, cause: &str) -> Self {
        self.complains(&[cause]).expect(code)
    }

    /// Panics unless stderr contains all `texts`.
    #[track_caller]
    pub fn complains(self, texts: &[&str]) -> Self {
        assert!(texts.iter().all(|text| self.stderr.contains(text)), "not all of {texts:?} in {self:?}");
        self
    }

    /// Returns an error unless the exit code is 0.
    pub fn ok(self) -> Result<Self, String> {
        crate::ensure(self.code == 0, &self).map(|()| self)
    }

    /// Stdout, followed by stderr.
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Parses stdout as JSON.
    #[track_caller]
    pub fn parse<T: DeserializeOwned>(&self) -> T {
        serde_json::from_str(&self.stdout).unwrap_or_else(|e| panic!("unexpected JSON in {self:?}: {e}"))
    }

    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        self.parse()
    }
}

pub(crate) fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| -status.signal().expect("a code or a signal"))
}

/// Returns a command without the tester's `QUORATE_*` variables. It ends with this program, and so
/// do its descendants.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(key);
    }
    crate::family::mark(&mut command);
    command
}

/// Returns a [`command`] for the binary under test.
pub fn quorate_command() -> Command {
    command(crate::program())
}

/// Runs `quorate` with the arguments `words`.
pub async fn quorate<W: AsRef<OsStr>>(words: impl IntoIterator<Item = W>) -> Run {
    with_environment(words, &[]).await
}

/// Runs `quorate` with additional environment variables.
pub async fn with_environment<W: AsRef<OsStr>>(
    words: impl IntoIterator<Item = W>,
    variables: &[(&str, &str)],
) -> Run {
    let mut command = quorate_command();
    command.args(words).envs(variables.iter().copied());
    run(command).await
}

/// Runs a command with an empty stdin. Panics if it does not end in time.
pub async fn run(command: Command) -> Run {
    run_within(PATIENCE, command).await
}

pub async fn run_within(limit: Duration, mut command: Command) -> Run {
    command.stdin(Stdio::null());
    capture(limit, command).await
}

/// As [`run`], but the command keeps its stdin.
pub async fn run_with_stdin(command: Command) -> Run {
    capture(PATIENCE, command).await
}

async fn capture(limit: Duration, mut command: Command) -> Run {
    crate::family::mark(&mut command);
    let shown = format!("{command:?}");
    let output = tokio::process::Command::from(command).kill_on_drop(true).output();
    let Ok(output) = tokio::time::timeout(limit, output).await else {
        panic!("after {limit:?}, {shown} still runs, or a process that it started holds its output");
    };
    let output = output.unwrap_or_else(|error| panic!("{shown}: {error}"));
    let text = |bytes| String::from_utf8(bytes).expect("the command prints UTF-8");
    Run { code: exit_code(output.status), stdout: text(output.stdout), stderr: text(output.stderr) }
}

/// Runs a command without a runtime or a time limit. Its output goes to files, so this does not wait
/// for the processes that it leaves running.
pub fn blocking(command: &mut Command) -> Run {
    crate::family::mark(command);
    let [stdout, stderr] = [(); 2].map(|()| tempfile::tempfile().expect("a file for the output"));
    let copy = |file: &File| file.try_clone().expect("a second handle");
    let status = command.stdin(Stdio::null()).stdout(copy(&stdout)).stderr(copy(&stderr)).status();
    let code = exit_code(status.unwrap_or_else(|error| panic!("{command:?}: {error}")));
    let read = |mut file: File| file.rewind().and_then(|()| std::io::read_to_string(file)).expect("text");
    Run { code, stdout: read(stdout), stderr: read(stderr) }
}
