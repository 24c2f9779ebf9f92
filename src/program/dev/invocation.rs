//! What the environment chooses: the cluster's directory, the program that its processes run, and
//! how the user types the commands that messages suggest.

use std::env;
use std::path::{Path, PathBuf};

use quorate_text::shell;
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::process::resolved;
use super::{Result, cannot, fail};
use crate::config;

pub(super) const DIR: &str = "QUORATE_DIR";
const BIN: &str = "QUORATE_BIN";
/// Gives the cluster's processes their [`Invocation`], as JSON. A variable that begins with `QUORATE_` would
/// count as a setting.
const OF_CLUSTER: &str = "_QUORATE_DEV";
/// The settings that the processes inherit. Others, such as `QUORATE_LISTEN`, would give all servers
/// the same address.
const INHERITED: [&str; 12] = [
    "QUORATE_ALLOW_ORIGIN",
    "QUORATE_DETECTOR_HEARTBEAT",
    "QUORATE_DETECTOR_TIMEOUT",
    "QUORATE_DISK_RESERVE",
    "QUORATE_ELECTION_TIMEOUT",
    "QUORATE_HEARTBEAT",
    "QUORATE_LOG_FORMAT",
    "QUORATE_LOG_KEEP",
    "QUORATE_LOG_LEVEL",
    "QUORATE_MEMORY",
    "QUORATE_SLOW_REQUEST",
    "QUORATE_THREADS",
];

/// How the user has called `quorate dev`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Invocation {
    /// The cluster's directory: absolute, with links resolved.
    pub(super) dir: PathBuf,
    /// Whether the command line must name the directory.
    names_dir: bool,
    program: PathBuf,
    /// `quorate dev` as the user types it, without the directory.
    dev: String,
    /// Whether a process of the cluster is the caller, and not the user.
    #[serde(skip)]
    pub(super) is_inherited: bool,
    /// Whether the servers delete each log entry as soon as a snapshot contains it.
    #[serde(skip)]
    pub(super) keeps_no_log: bool,
}

impl Invocation {
    /// Reads the environment. `script` is the path of `scripts/cluster.sh`, if that is the caller.
    pub(crate) fn read(script: Option<&Path>) -> Result<Self> {
        if let Some(inherited) = Self::inherited() {
            return Ok(inherited);
        }
        let here = env::current_dir().map_err(cannot("find", Path::new("the working directory")))?;
        let this = env::current_exe().map_err(cannot("read", Path::new("/proc/self/exe")))?;
        let mut dev = script.map_or_else(|| format!("{} dev", typed(&this)), typed);
        let program = match variable(BIN) {
            Some(program) => {
                dev = format!("{BIN}={} {dev}", shell::path(&program));
                here.join(program)
            }
            None => this,
        };
        let start = script.map_or_else(|| here.clone(), |script| resolved(&here.join(script)));
        let Some(dir) = variable(DIR).or_else(|| default_dir(&start)) else {
            return fail(format!(
                "there is no directory for the cluster, because HOME is not set; set {DIR}"
            ));
        };
        let (dir, names_dir) = (resolved(&here.join(dir)), variable(DIR).is_some());
        Ok(Self { dir, names_dir, program, dev, is_inherited: false, keeps_no_log: false })
    }

    /// Returns the invocation that has started this process or its ancestor, if there is one.
    pub(super) fn inherited() -> Option<Self> {
        let invocation = serde_json::from_str(&env::var(OF_CLUSTER).ok()?).ok()?;
        Some(Self { is_inherited: true, ..invocation })
    }

    /// Returns the same invocation for the cluster in another directory.
    pub(super) fn with_dir(&self, dir: &Path) -> Self {
        Self { dir: resolved(dir), names_dir: true, ..self.clone() }
    }

    /// Returns whether the cluster's processes run the program of this process.
    pub(crate) fn runs_this_program(&self) -> bool {
        env::current_exe().is_ok_and(|this| this == resolved(&self.program))
    }

    pub(super) fn require_program(&self) -> Result {
        if self.program.is_file() && access(&self.program, Access::EXEC_OK).is_ok() {
            return Ok(());
        }
        fail(format!("{} is not an executable file; correct {BIN}", self.program.display()))
    }

    /// Begins a command line for the program of the cluster's processes.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        for (name, _) in env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("QUORATE_") && !INHERITED.contains(&name)) {
                command.env_remove(name);
            }
        }
        command.envs(self.keeps_no_log.then_some(("QUORATE_LOG_KEEP", "0")));
        // This fails for a path that is not UTF-8. Then the dashboard only lacks some actions.
        if let Ok(json) = serde_json::to_string(self) {
            command.env(OF_CLUSTER, json);
        }
        command
    }

    /// Returns what the user types for the program of the cluster's processes.
    pub(super) fn quorate(&self) -> String {
        typed(&self.program)
    }

    /// Returns what the user types for `quorate dev`.
    pub(super) fn dev(&self) -> String {
        if self.names_dir { self.dev_in(&self.dir) } else { self.dev.clone() }
    }

    /// Returns what the user types for `quorate dev` with the cluster in `dir`.
    pub(super) fn dev_in(&self, dir: &Path) -> String {
        format!("{DIR}={} {}", shell::path(dir), self.dev)
    }
}

/// Returns whether a login or a setting may lead a client command to another cluster.
pub(super) fn clients_are_configured() -> bool {
    let settings = ["QUORATE_SERVERS", "QUORATE_CONFIG", "QUORATE_CA", "QUORATE_TOKEN_FILE"];
    settings.into_iter().any(|name| variable(name).is_some())
        || config::profile_file().is_some_and(|file| file.exists())
}

/// What `quorate login` has saved, without the token.
#[derive(Deserialize)]
pub(super) struct SavedLogin {
    #[serde(skip)]
    pub(super) file: PathBuf,
    pub(super) servers: Vec<String>,
    pub(super) ca: String,
}

pub(super) fn saved_login() -> Option<SavedLogin> {
    let file = config::profile_file()?;
    let login = toml::from_str(&quorate_text::read_tidy(&file).ok()?).ok()?;
    Some(SavedLogin { file, ..login })
}

/// Returns the file of `quorate login`, if that login trusts the CA in the file `ca`.
pub(super) fn saved_login_for(ca: &Path) -> Option<PathBuf> {
    let ca = quorate_text::read_tidy(ca).ok()?;
    let login = saved_login()?;
    (login.ca.trim() == ca.trim()).then_some(login.file)
}

fn variable(name: &str) -> Option<PathBuf> {
    env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Returns `target/cluster` if `start` is in a checkout of Quorate, or else a directory of the user.
fn default_dir(start: &Path) -> Option<PathBuf> {
    let is_checkout =
        |dir: &&Path| ["scripts/cluster.sh", "src/main.rs"].iter().all(|file| dir.join(file).exists());
    match start.ancestors().find(is_checkout) {
        Some(root) => {
            Some(variable("CARGO_TARGET_DIR").unwrap_or_else(|| root.join("target")).join("cluster"))
        }
        None => config::state_dir().map(|dir| dir.join("dev")),
    }
}

/// Returns the shortest word with which a shell finds the program.
fn typed(program: &Path) -> String {
    let name = program.file_name().unwrap_or_default();
    let found = config::program_dirs().into_iter().map(|dir| dir.join(name)).find(|file| file.is_file());
    if found.is_some_and(|found| resolved(&found) == resolved(program)) {
        return shell::quote(name);
    }
    let path = env::current_dir().ok().and_then(|here| program.strip_prefix(here).ok()).unwrap_or(program);
    // A shell looks a word without a slash up in PATH.
    if path == Path::new(name) { shell::path(Path::new(".").join(name)) } else { shell::path(path) }
}
