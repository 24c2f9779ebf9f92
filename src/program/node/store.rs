//! The files of a node, in its server's data directory.
//!
//! ```text
//! DIR/node/settings.json  what the node was given; later starts need no flags
//! DIR/node/members.json   the last known addresses of the members and their detectors
//! DIR/node/join.token     the token of `node init`, or the one with which a fenced server rejoins
//! DIR/node/restore/       temporary files of `--restore-from`
//! DIR/node/lock           locked while a node runs
//! ```

use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use quorate_agent::node::members;
use quorate_api::nodes::Node;
use quorate_cluster::node::Consent;
use quorate_policy::epochs::Confirmation;
use quorate_storage::fence::NODE;
use quorate_storage::fs::Os;
use quorate_tls::write_private;
use serde::{Deserialize, Serialize};

use super::addresses::Addresses;
use crate::config;

/// The data directory of a node that the system runs.
const SYSTEM_DATA: &str = "/var/lib/quorate";

/// What a node remembers of its command line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) addresses: Addresses,
    /// The path of the data directory at the last start. Release 0.4.0 does not store it.
    #[serde(default)]
    pub(crate) dir: Option<String>,
    /// Peer addresses of other members, as `HOST:PORT`.
    pub(crate) join: Vec<String>,
    pub(crate) witness: bool,
    /// Whether other machines may connect although the cluster is not secured.
    pub(crate) insecure: bool,
    /// The file with the cluster's secret, as an absolute path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Whether `join` is the list of `--peers`, which found a cluster if they are all empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) founds: bool,
    /// The location from which they then restore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restore_from: Option<String>,
    /// Whether the last start had `--peers`, but took `restore_from` from this file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) omits_restore: bool,
    /// False only with `--restore-mode auto`. Release 0.6.0 leaves it out for its default, which was `auto`.
    #[serde(default = "asks_by_default")]
    pub(crate) asks: bool,
    /// The `--replaces` of the last start, for its server. The next start does not inherit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaces: Option<Confirmation>,
    /// The location that they clone, unless they have backups of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) clone_from: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_name: Option<String>,
    /// `--memory` at the last start, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory: Option<u64>,
}

fn asks_by_default() -> bool {
    Consent::default().asks
}

impl Settings {
    pub(crate) fn consent(&self) -> Consent {
        Consent { asks: self.asks, confirmation: self.replaces.clone() }
    }
}

/// The directory `DIR/node`.
#[derive(Debug, Clone)]
pub(crate) struct Store(PathBuf);

impl Store {
    pub(crate) fn of(data: &Path) -> Self {
        Self(data.join(NODE))
    }

    pub(crate) fn exists(&self) -> bool {
        self.0.exists()
    }

    pub(crate) fn settings_file(&self) -> PathBuf {
        self.0.join("settings.json")
    }

    pub(crate) fn members_file(&self) -> PathBuf {
        self.0.join("members.json")
    }

    pub(crate) fn restore_dir(&self) -> PathBuf {
        self.0.join("restore")
    }

    pub(crate) fn token_file(&self) -> PathBuf {
        self.0.join("join.token")
    }

    /// Creates the directory, and locks it until the file is dropped. Returns `None` if another node
    /// has the lock.
    pub(crate) fn lock(&self) -> io::Result<Option<File>> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let lock = File::create(self.0.join("lock"))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(lock)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns `None` if no node has used the directory.
    pub(crate) fn settings(&self) -> io::Result<Option<Settings>> {
        match quorate_text::read(self.settings_file(), quorate_text::FILE_LIMIT) {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Stores the settings if they have changed. So a node with a full disk still starts.
    pub(crate) fn save(&self, settings: &Settings) -> io::Result<()> {
        if self.settings().is_ok_and(|stored| stored.as_ref() == Some(settings)) {
            return Ok(());
        }
        let text = serde_json::to_string_pretty(settings)? + "\n";
        write_private(&self.settings_file(), text.as_bytes()).map_err(io::Error::other)
    }

    /// Stores a join token if it has changed.
    pub(crate) fn save_token(&self, token: &str) -> io::Result<()> {
        if quorate_text::read_tidy(self.token_file()).is_ok_and(|stored| stored == token) {
            return Ok(());
        }
        write_private(&self.token_file(), format!("{token}\n").as_bytes()).map_err(io::Error::other)
    }

    /// The last known members; empty if there is no readable copy.
    pub(crate) fn members(&self) -> Vec<Node> {
        members::read(&Os, &self.members_file())
    }
}

/// Returns the data directory of a node without `--data`: the system's for root, or if it exists;
/// otherwise one in the user's state directory.
pub(crate) fn default_data() -> PathBuf {
    let system = PathBuf::from(SYSTEM_DATA);
    if rustix::process::geteuid().is_root() || system.exists() {
        return system;
    }
    config::state_dir().map_or(system, |state| state.join("node"))
}

/// Returns the URLs of the servers that the node in `data` knows, its own first. Returns `None` if
/// the directory is not a node's.
pub(crate) fn known_servers(data: &Path) -> io::Result<Option<Vec<String>>> {
    let store = Store::of(data);
    let Some(Settings { name, addresses, .. }) = store.settings()? else { return Ok(None) };
    let scheme = if data.join(quorate_tls::FILE).exists() { "https" } else { "http" };
    let own = format!("{scheme}://{}", addresses.local(addresses.ports.clients));
    let others = store.members().into_iter().filter(|member| member.name != name);
    Ok(Some([own].into_iter().chain(others.map(|member| member.url)).collect()))
}
