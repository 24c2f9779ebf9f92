//! Commands that run in the background while a test watches their output.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::cli::{Run, quorate_command};
use super::{Cluster, until};

/// A running process whose output goes to files. Killed when dropped.
pub(crate) struct Running {
    pub(crate) name: &'static str,
    pub(crate) child: Child,
    dir: TempDir,
}

impl Running {
    /// Starts `quorate`.
    pub(crate) fn start(name: &'static str, words: &[&str]) -> Self {
        let mut command = quorate_command();
        command.args(words);
        Self::spawn(name, command)
    }

    pub(crate) fn spawn(name: &'static str, mut command: Command) -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let file = |what: &str| File::create(dir.path().join(what)).expect("a file");
        command.stdin(Stdio::piped()).stdout(file("stdout")).stderr(file("stderr"));
        Self { name, child: command.spawn().expect("the program can be run"), dir }
    }

    fn file(&self, what: &str) -> PathBuf {
        self.dir.path().join(what)
    }

    pub(crate) fn stdout(&self) -> String {
        fs::read_to_string(self.file("stdout")).expect("its stdout")
    }

    pub(crate) fn stderr(&self) -> String {
        fs::read_to_string(self.file("stderr")).expect("its stderr")
    }

    pub(crate) fn types(&mut self, line: &str) {
        let stdin = self.child.stdin.as_mut().expect("a pipe");
        writeln!(stdin, "{line}").expect("the process reads its input");
    }

    /// Waits until the process has printed `text` to stdout or stderr.
    pub(crate) async fn until_says(&mut self, cluster: &Cluster, text: &str) {
        let what = format!("{} has printed {text:?}", self.name);
        cluster
            .until(&what, async || {
                let output = self.stdout() + &self.stderr();
                if output.contains(text) { Ok(()) } else { Err(output) }
            })
            .await;
    }

    /// Waits until the process has ended. Returns its exit code.
    pub(crate) async fn ended(&mut self, cluster: &Cluster) -> i32 {
        cluster.until(&format!("{} has ended", self.name), async || self.exit_code()).await
    }

    /// Sends SIGINT, and waits until the process has ended.
    pub(crate) async fn interrupt(mut self) -> Run {
        kill_process(Pid::from_child(&self.child), Signal::INT).expect("the process can be signalled");
        let code = until(&format!("{} has ended", self.name), async || self.exit_code()).await;
        Run { code, stdout: self.stdout(), stderr: self.stderr() }
    }

    /// Returns the exit code, or the stderr so far if the process still runs.
    fn exit_code(&mut self) -> Result<i32, String> {
        match self.child.try_wait().expect("the state of the process") {
            Some(status) => Ok(status.code().unwrap_or(-1)),
            None => Err(self.stderr()),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
