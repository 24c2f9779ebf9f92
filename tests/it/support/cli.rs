//! Runs commands as a user does, and captures their output and exit code.

use std::ffi::OsStr;
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::timeout;

/// Time limit for a command. The longest one is a promotion that waits for a dead learner.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

/// The result of a finished command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Run {
    /// Fails the test unless the exit code is `code`.
    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:?}");
        self
    }

    /// Parses stdout as JSON.
    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|e| panic!("{self:?} is not JSON: {e}"))
    }
}

/// Runs `quorate` with the arguments `words`, an empty stdin, and no `QUORATE_*` variables.
pub(crate) async fn quorate<W: AsRef<OsStr>>(words: impl IntoIterator<Item = W>) -> Run {
    with_environment(words, &[]).await
}

/// Runs `quorate` with additional environment variables.
pub(crate) async fn with_environment<W: AsRef<OsStr>>(
    words: impl IntoIterator<Item = W>,
    variables: &[(&str, &str)],
) -> Run {
    let mut command = quorate_command();
    command.args(words).envs(variables.iter().copied());
    run(command).await
}

/// Returns the command `quorate` without the tester's `QUORATE_*` variables.
pub(crate) fn quorate_command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(key);
    }
    command
}

/// Runs a command with an empty stdin. Fails the test if it does not end in time.
pub(crate) async fn run(mut command: Command) -> Run {
    command.stdin(Stdio::null());
    run_with_stdin(command).await
}

/// Runs a command with its own stdin. Fails the test if it does not end in time.
pub(crate) async fn run_with_stdin(mut command: Command) -> Run {
    let shown = format!("{command:?}");
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = KillOnDrop(command.spawn().unwrap_or_else(|e| panic!("{shown}: {e}")));
    let child = &mut process.0;
    // The output is read while the command runs, because a full pipe would block it.
    let stdout = read(child.stdout.take().expect("a pipe"));
    let stderr = read(child.stderr.take().expect("a pipe"));
    let deadline = Instant::now() + PATIENCE;
    let status = loop {
        if let Some(status) = child.try_wait().expect("the state of the process") {
            break status;
        }
        assert!(Instant::now() <= deadline, "{shown} has not ended within {PATIENCE:?}");
        tokio::time::sleep(POLL).await;
    };
    let code = status.code().unwrap_or_else(|| panic!("{shown} ended with {status}"));
    let whole = async |text: oneshot::Receiver<String>| match timeout(PATIENCE, text).await {
        Ok(text) => text.expect("quorate prints UTF-8"),
        Err(_) => panic!("{shown} has ended, but a process that it started still holds its output"),
    };
    let (stdout, stderr) = (whole(stdout).await, whole(stderr).await);
    Run { code, stdout, stderr }
}

/// Ends a command for which the test no longer waits, as in a branch of `select!` that has lost.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Reads everything in a separate thread, because a process that keeps the pipe open would block it
/// for ever.
fn read(mut pipe: impl Read + Send + 'static) -> oneshot::Receiver<String> {
    let (sender, text) = oneshot::channel();
    std::thread::spawn(move || {
        let mut text = String::new();
        if pipe.read_to_string(&mut text).is_ok() {
            let _ = sender.send(text);
        }
    });
    text
}
