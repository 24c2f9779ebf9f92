//! Finds a trial cluster that runs beside the saved login, or the local node, of another cluster.
//!
//! A command without `--servers` could then mean either, and a wrong guess writes to production. So each
//! process of a trial cluster has a [`Trial`] in its environment. Unlike a file, that cannot outlive the
//! cluster, and is found from any working directory. The Python and TypeScript clients read it too.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{self, Path, PathBuf};

use quorate_text::shell;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use super::process::{pids, variable};
use crate::config::{self, ConfigError};

/// The variable that has a [`Trial`] as JSON. A name that begins with `QUORATE_` would be a setting.
const VARIABLE: &str = "_QUORATE_TRIAL";

/// What a process of a trial cluster says about that cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Trial {
    /// The file in which the user who has started it saves a login.
    login: PathBuf,
    /// Its `ca.pem`, if it is secured.
    ca: Option<PathBuf>,
    /// The shell command that leads clients to it.
    pub(super) select: String,
    /// The shell command that stops it.
    stop: String,
}

impl Trial {
    /// Describes the cluster at `urls`. `keys` are the files with its CA and its token. Returns `None` if the
    /// user cannot have a login.
    pub(super) fn new(urls: &[String], keys: Option<(PathBuf, PathBuf)>, stop: String) -> Option<Self> {
        let login = path::absolute(config::profile_file()?).ok()?;
        let mut select = format!("export QUORATE_SERVERS={}", urls.join(","));
        if let Some((ca, token)) = &keys {
            select += &format!(" QUORATE_CA={} QUORATE_TOKEN_FILE={}", shell::path(ca), shell::path(token));
        }
        Some(Self { login, ca: keys.map(|(ca, _)| ca), select, stop })
    }

    /// Returns the variable for the cluster's processes; `None` if a path is not UTF-8.
    pub(super) fn to_variable(&self) -> Option<(&'static str, String)> {
        Some((VARIABLE, serde_json::to_string(self).ok()?))
    }

    /// Returns the cluster of each process that this user's `quorate dev` has started.
    pub(crate) fn running() -> impl Iterator<Item = Self> {
        pids().filter_map(Self::of_process)
    }

    /// Reads the variable of a process, if it is this user's, and shares the file for a login with this one.
    fn of_process(pid: i32) -> Option<Self> {
        if fs::metadata(format!("/proc/{pid}")).ok()?.uid() != geteuid().as_raw() {
            return None;
        }
        let trial: Self = serde_json::from_str(&variable(pid, VARIABLE)?).ok()?;
        let login = config::profile_file()?;
        // In a container, the same path is another file.
        let root = format!("/proc/{pid}/root");
        let is_shared = match inode(&login) {
            Some(own) => inode(format!("{root}{}", trial.login.display()))? == own,
            None => trial.login == login && inode(root) == inode("/"),
        };
        is_shared.then_some(trial)
    }

    /// The error for a command that could mean this cluster, or that of `other`, which `flag` selects.
    pub(crate) fn conflict(&self, other: &str, flag: &str) -> ConfigError {
        let Self { select, stop, .. } = self;
        ConfigError::Value {
            origin: "nothing was done".to_owned(),
            cause: format!(
                "a trial cluster is running, but {other} is for another cluster. Choose one:\n  \
                 the trial cluster:  {select}\n  \
                 the other cluster:  add {flag}, or run `{stop}`"
            ),
        }
    }

    /// Returns whether `ca` is this cluster's CA, before or after a rotation.
    pub(crate) fn has_authority(&self, ca: &str) -> bool {
        let own = self.ca.as_ref().and_then(|file| quorate_text::read_tidy(file).ok());
        own.is_some_and(|own| quorate_tls::is_same_cluster(&own, ca))
    }
}

fn inode(file: impl AsRef<Path>) -> Option<(u64, u64)> {
    fs::metadata(file).ok().map(|metadata| (metadata.dev(), metadata.ino()))
}
