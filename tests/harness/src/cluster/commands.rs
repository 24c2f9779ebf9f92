//! Commands that find the cluster through their environment, as in an operator's shell.

use std::ffi::OsStr;
use std::process::Command;

use super::{Cluster, Shape};
use crate::Process;
use crate::cli::{self, Run};

impl Cluster {
    /// Any program, in the cluster's directory. It ends with the cluster.
    pub fn tool(&self, program: impl AsRef<OsStr>) -> Command {
        let (mut command, dir) = (cli::command(program), self.dir());
        self.family.adopt(&mut command);
        command.current_dir(dir).env("XDG_CONFIG_HOME", dir.join("config"));
        command.env("QUORATE_SERVERS", self.urls().join(",")).env("QUORATE_TIMEOUT", "60s");
        if self.keys.is_some() {
            command.env("QUORATE_CA", dir.join("ca.pem")).env("QUORATE_TOKEN_FILE", dir.join("admin.token"));
        }
        if self.setup.shape == Shape::Dev {
            command.env("QUORATE_DIR", self.dev_dir()).envs(self.setup.env.iter().cloned());
        }
        command
    }

    /// The cluster's program with the arguments `words`.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = self.tool(self.setup.program.clone().unwrap_or_else(crate::program));
        command.args(words);
        command
    }

    pub fn spawn(&self, name: &str, words: &[&str]) -> Process {
        Process::spawn(name, self.command(words))
    }

    pub async fn run(&self, words: &[&str]) -> Run {
        cli::run(self.command(words)).await
    }

    /// Runs the arguments in `line`, which is split at spaces.
    pub async fn cli(&self, line: &str) -> Run {
        self.run(&Vec::from_iter(line.split_whitespace())).await
    }

    /// Repeats [`Cluster::cli`] until it succeeds.
    pub async fn soon(&self, line: &str) -> Run {
        self.until(&format!("`{line}` succeeds"), async || self.cli(line).await.ok()).await
    }
}
