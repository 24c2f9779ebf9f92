//! The errors that prevent the use of a data directory, each with its remedy.

use std::io;
use std::path::{Path, PathBuf};

use quorate_machine::ApplyError;
use quorate_machine::panics::Panic;
use quorate_text::shell;

use crate::fence::{self, Fence};
use crate::files;
use crate::identity::IdentityError;
use crate::log::LostTail;

/// Why a server's directory cannot be used. The message names the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The operating system reported an error.
    #[error("{path}: {error}{remedy}", remedy = files::remedy(.path, .error))]
    Io {
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The path exists but is not a directory.
    #[error("{0} is a file, not a directory. Name another directory with --data, or move the file away")]
    NotADirectory(PathBuf),
    /// The directory contains files that do not belong to a server.
    #[error(
        "{dir} is not empty and holds no server (found: {holds}). A new server needs an empty directory: \
         name another one with --data, or move these files away"
    )]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
        /// The names of some of the files.
        holds: String,
    },
    /// The directory already belongs to a server.
    #[error(
        "{dir} is not empty: it holds server {name} of cluster {cluster}. To start that server, run: \
         quorate server {flag} --data {path} …. For a new server, name another directory",
        flag = shell::flag("--name", .name),
        path = shell::path(.dir)
    )]
    Inhabited {
        /// The directory.
        dir: PathBuf,
        /// The server's name.
        name: String,
        /// Its cluster's id.
        cluster: String,
    },
    /// The directory has a log or tables, but no identity.
    #[error(
        "{dir} holds parts of a server ({holds}), but identity.json is missing. If you have a copy of that \
         file, put it back. {REMEDY}"
    )]
    NoIdentity {
        /// The directory.
        dir: PathBuf,
        /// The parts of a server that exist.
        holds: String,
    },
    /// The identity cannot be read.
    #[error("{path}: {error}. {remedy}", remedy = identity_remedy(.error))]
    Identity {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: IdentityError,
    },
    /// The directory was created by a program with services that this one does not have.
    #[error(
        "{dir} needs services that this program does not have: {lacks}. Start the server with the program \
         that created the directory"
    )]
    Services {
        /// The directory.
        dir: PathBuf,
        /// The missing services, separated by commas.
        lacks: String,
    },
    /// This program cannot run the state.
    #[error(transparent)]
    Program(Box<ApplyError>),
    /// The directory has an identity, but its log, tables or log mark are missing. Acknowledged
    /// entries may be lost. The server can rejoin, as after [`Self::TailLost`].
    #[error("{cause}. {REJOIN} {dir}/{aside}", cause = .fence.cause, aside = fence::SET_ASIDE)]
    Incomplete {
        /// The directory.
        dir: PathBuf,
        /// The fence to write when the server rejoins.
        fence: Box<Fence>,
    },
    /// The replica lost entries that it had acknowledged.
    #[error(
        "{dir} is fenced, so this server does not start: {cause}. Add --rejoin to its command: the server \
         then joins the cluster as a new replica and keeps the old one in \
         {dir}/{aside}", aside = fence::SET_ASIDE
    )]
    Fenced {
        /// The directory.
        dir: PathBuf,
        /// The evidence.
        cause: String,
    },
    /// The other servers lost entries that are committed here.
    #[error(
        "{dir} may have the only copy of acknowledged entries, so this server does not start, even with \
         --rejoin: {cause}. Keep this directory"
    )]
    OnlyCopy {
        /// The directory.
        dir: PathBuf,
        /// The evidence.
        cause: String,
    },
    /// An inspection cannot create or use its copy of the directory.
    #[error(
        "cannot work on a copy of {dir}: {error}. Check its disk and its permissions, and that TMPDIR has room"
    )]
    NoCopy {
        /// The directory.
        dir: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Parts of the directory are damaged or missing, and a rejoin is not the remedy.
    #[error("{0}")]
    Unusable(String),
    /// Another process has the directory open.
    #[error(
        "{0} is in use by another process{holder}. Stop that server first, or name another directory",
        holder = holder(.0)
    )]
    InUse(PathBuf),
    /// The end of the log is missing or unreadable, and may have been acknowledged. This server
    /// must not vote: it could help to elect a primary that lacks entries which it had
    /// acknowledged. It can rejoin as a new replica, under a new node id.
    #[error("{lost}. {REJOIN} {dir}/{aside}", aside = fence::SET_ASIDE)]
    TailLost {
        /// The directory.
        dir: PathBuf,
        /// The lost part of the log.
        lost: Box<LostTail>,
        /// The fence to write when the server rejoins. It is not needed earlier, because each start
        /// detects the loss again.
        fence: Box<Fence>,
    },
    /// The log or the tables are damaged. The server can rejoin, as after [`Self::TailLost`].
    #[error("{cause}. Check the disk. {REJOIN} {dir}/{aside}", cause = .fence.cause, aside = fence::SET_ASIDE)]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// The fence to write when the server rejoins. It names the damaged part.
        fence: Box<Fence>,
    },
}

impl DiskError {
    /// The panic of a service, if that is why the log cannot be applied.
    pub fn panic(&self) -> Option<&Panic> {
        let Self::Io { error, .. } = self else { return None };
        error.get_ref()?.downcast_ref()
    }

    /// The fence to write when the server rejoins as a new replica; `None` if it cannot rejoin with
    /// this error.
    pub fn fence(&self) -> Option<&Fence> {
        match self {
            Self::Incomplete { fence, .. } | Self::TailLost { fence, .. } | Self::Damaged { fence, .. } => {
                Some(fence)
            }
            _ => None,
        }
    }
}

const REJOIN: &str = "This server does not start, because it could vote for a primary that lacks \
                      acknowledged entries. Nothing was changed. Add --rejoin to its command: the server \
                      then joins the cluster as a new replica and keeps the old one in";

const REMEDY: &str = "If the other servers are healthy, let this server rejoin as a new replica: move the \
                      directory away, then start the server with an empty directory and --join. For a node, \
                      `quorate node token` on another node prints that command. Otherwise, run `quorate \
                      recover plan DIR`";

fn identity_remedy(error: &IdentityError) -> &'static str {
    match error {
        IdentityError::Format(_) => "Start the server with the version of Quorate that created the directory",
        IdentityError::Damaged(_) | IdentityError::Io(_) => REMEDY,
    }
}

/// Distinguishes a file that cannot be read from one that is damaged.
pub(super) fn unreadable(dir: &Path, error: IdentityError) -> DiskError {
    match error {
        IdentityError::Io(error) => DiskError::Io { path: dir.join(crate::identity::FILE), error },
        error => DiskError::Identity { path: dir.to_owned(), error },
    }
}

/// Adds the path to an I/O error.
pub(crate) fn io_at(path: &Path) -> impl Fn(io::Error) -> DiskError + use<> {
    let path = path.to_owned();
    move |error| DiskError::Io { path: path.clone(), error }
}

/// The process that has locked `dir`, as ` (pid N)`; empty if it is unknown.
fn holder(dir: &Path) -> String {
    use std::os::unix::fs::MetadataExt as _;
    let Ok(inode) = dir.metadata().map(|metadata| metadata.ino()) else { return String::new() };
    let mut locks = procfs::locks().unwrap_or_default().into_iter();
    let lock = locks.find(|lock| lock.lock_type == procfs::LockType::FLock && lock.inode == inode);
    lock.and_then(|lock| lock.pid).map_or_else(String::new, |pid| format!(" (pid {pid})"))
}
